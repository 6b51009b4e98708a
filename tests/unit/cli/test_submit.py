"""What ``hostctl submit`` makes of options, scripts and directories, without a cluster."""

import json
import os
import shutil
import subprocess

import pytest

from hostd.cli.group import run_command_line
from hostd.sdk.recipe import recipe_of
from hostd.sdk.submission import job_directory
from hostd.sdk.submission.job_directory import DIRECTORY, JobFiles
from hostd.sdk.submission.job_image import job_image
from hostd.sdk.submission.job_script import find_script
from hostd.sdk.upload import Contents


@pytest.fixture(autouse=True)
def here(tmp_path, monkeypatch):
    monkeypatch.delenv("HOSTD_URL", raising=False)
    monkeypatch.setenv("HOSTD_SOCKET", str(tmp_path / "nobody.sock"))
    (tmp_path / "project").mkdir()
    monkeypatch.chdir(tmp_path / "project")
    return tmp_path / "project"


@pytest.fixture
def job(capsys):
    def dry_run(*words):
        status = run_command_line(["submit", "--dry-run", "--json", *words])
        out, err = capsys.readouterr()
        assert status == 0, err
        said, _, unchecked = err.partition("note: the cluster has not checked this job")
        assert "nobody.sock" in unchecked
        return {**json.loads(out), "said": said}

    return dry_run


@pytest.fixture
def refusal(capsys):
    def dry_run(*words):
        assert run_command_line(["submit", "--dry-run", *words]) == 2
        return capsys.readouterr().err

    return dry_run


def write(*paths, data=b"x"):
    for path in paths:
        os.makedirs(os.path.dirname(path) or ".", exist_ok=True)
        with open(path, "wb") as file:
            file.write(data if isinstance(data, bytes) else data.encode())


def entries(mounts=()):
    files = JobFiles(mounts, lambda text: None)
    files.add_directory(gitignore=False)
    return {each.remote.removeprefix(f"{DIRECTORY}/"): each for each in files.entries()}


# --- options ---


@pytest.mark.parametrize(
    ("text", "seconds"),
    [
        ("30", 1_800), ("1.5", 90), ("90s", 90), ("0.5h", 1_800), ("3d", 259_200), ("1h30m", 5_400),
        ("1d 2h", 93_600), ("45min", 2_700), ("2H", 7_200), ("30:00", 1_800), ("02:00:00", 7_200),
        ("72:00:00", 259_200), ("1-12", 129_600), ("1-12:30", 131_400), ("1-12:00:05", 129_605),
    ],
)  # fmt: skip
def test_time(job, text, seconds):
    assert job("--time", text, "true")["time_s"] == seconds


@pytest.mark.parametrize(
    ("option", "value"),
    [
        ("--time", "0"), ("--time", "1h30"), ("--time", "1:15:00:00"), ("--time", "soon"),
        ("--grace", "2h"), ("--memory", "8"), ("--memory", "much"), ("--cpu", "0"),
        ("--cpu", "nan"), ("--gpus", "100"), ("--gpus", "A100:"), ("--label", "fast"),
        ("--name", "my job"), ("--env", "a-b=c"), ("--host", ""), ("--volume", "v:data"),
        ("--volume", "./data:/data"), ("--volume", "v:/d:rx"), ("--volume", "v:/root/job/"),
        ("--host-dir", "data"), ("--secret", "KEY=hidden"), ("--requirements", "none.txt"),
        ("--pip", ""),
    ],
)  # fmt: skip
def test_a_wrong_value_is_refused_with_its_option(refusal, option, value):
    said = refusal(option, value, "true")
    assert said.startswith(f"error: {option}")
    assert "hidden" not in said


def test_mounts(job, refusal):
    found = job("--volume", "a:/data/:ro", "--volume", "b", "--host-dir", "/nfs:ro", "true")
    assert [tuple(each.values()) for each in found["volume"] + found["host_dir"]] == [
        ("a", "/data", True), ("b", "/mnt/b", False), ("/nfs", "/nfs", True),
    ]  # fmt: skip
    assert "/nfs more than once" in refusal("--volume", "a:/nfs", "--host-dir", "/nfs", "true")


@pytest.mark.parametrize(
    ("words", "stem"),
    [("python -u train.py", "train"), ("python -m lab.fit", "lab.fit"), ("/bin/sleep 1", "sleep")],
)
def test_the_default_name_tells_jobs_apart(job, words, stem):
    write("train.py")
    names = {job(*words.split())["name"] for _ in range(3)}
    assert {name[:-5] for name in names} == {stem}
    assert len(names) > 1


# --- scripts ---


@pytest.mark.parametrize(
    "text",
    [
        "#HOSTD --cpu 2", "# HOSTD --cpu 2", "#hostd --cpu=2", "  #  HOSTD:\t--cpu 2",
        "#HOSTD--cpu 2", "#HOSTD\xa0--cpu\xa02", "#HOSTD --cpu 2  # don't raise", "#HOSTD --cpu 2 \\",
        "set -e\n#HOSTD --cpu 2", "#\n" * 200 + "#HOSTD --cpu 2", "#HOSTD --cpu 2\n##HOSTD --cpu 3",
        "#HOSTD --cpu 2\n# hostd runs it\n# HOSTD_OUTPUT --cpu 3\n# HOSTD is - ours\n#HOSTD",
        "#HOSTD --cpu 2\ncat > next.sh <<'END'\n#HOSTD --cpu 3\nEND",
        "echo $((1 << bits))\n#HOSTD --cpu 2",
    ],
)  # fmt: skip
def test_directives_in_their_spellings_and_places(job, text):
    write("job.sh", data=f"#!/bin/bash\n{text}\necho\n")
    assert job("job.sh")["cpu"] == 2


def test_directives_of_python_are_comments_and_the_command_line_wins(job):
    write("t.py", data='"""Use:\n#HOSTD --gpus 8\n"""\n# HOSTD --cpu 2 --time 1h --label a=b#c\n')
    found = job("--cpu", "3", "python", "-u", "t.py")
    assert (found["cpu"], found["time_s"], found["gpus"]) == (3, 3_600, None)
    assert found["label"] == {"a": "b#c"}
    assert "t.py, line 2: this #HOSTD line is not read" in found["said"]


@pytest.mark.parametrize(
    ("line", "cause"),
    [
        ("#HOSTD --mem 2G", "--mem"), ("#HOSTD --cpu", "--cpu"), ("#HOSTD --cpu two", "two"),
        ("#HOSTD --time soon", "soon"), ("#HOSTD --name my job", "'job' is not an option"),
        ("# HOSTD cpu=2", "not an option"), ("#HOSTD --env A='b", "quotation"),
        ("#HOSTD \u2013cpu 2", "write --"), ("#HOSTD --env A=\u201cb\u201d", "plain quotes"),
    ],
)  # fmt: skip
def test_a_wrong_directive_is_refused_with_its_line(refusal, line, cause):
    write("job.sh", data=f"#!/bin/bash\n{line}\n#HOSTD --retries 1\n")
    said = refusal("job.sh")
    assert said.startswith("error: job.sh, line 2: ")
    assert cause in said


@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_script_of_any_editor_is_read_and_sent_for_linux(job, encoding, end):
    text = "#!/bin/bash\n#HOSTD --label who=Jürgen\necho Größe\n"
    write("run", data=text.replace("\n", end).encode(encoding))
    found = job("run")
    assert (found["label"], found["command"]) == ({"who": "Jürgen"}, ["./run"])
    files = JobFiles((), lambda text: None)
    files.add_directory(gitignore=False)
    files.add_script(find_script(["run"]), is_program=True)
    sent = files.entries()[1]
    assert sent.mode & 0o100
    assert sent.data == (None if (encoding, end) == ("utf-8", "\n") else text.encode())


@pytest.mark.parametrize("second_line", ["", "# coding: cp1250"])
def test_a_directive_in_a_code_page_is_refused_with_its_line(refusal, second_line):
    text = f"#!/usr/bin/env python3\n{second_line}\n#HOSTD --label who=kočka\n"
    write("job.py", data=text.encode("cp1250"))
    assert refusal("job.py").startswith("error: job.py, line 3: not UTF-8")


@pytest.mark.timeout(60)
@pytest.mark.parametrize(
    "rule", ["*" * 12 + "b", "*a" * 12 + "b", "**/*a*/" * 12 + "*b", "**/" * 12 + "*b"]
)
def test_a_rule_with_twelve_stars_is_matched_at_once(rule):
    stem = "a/" * 40 + "a" * 200
    write(f"{stem}b", f"{stem}c")
    write(".hostdignore", data=rule)
    assert [path for path in entries() if path.startswith(stem)] == [f"{stem}c"]


def test_only_what_shells_read_is_converted():
    write("lib/env.sh", ".env", "table.csv", data=b"a=b\r\n")
    write("installer.sh", data=b"#!/bin/sh\nexit\n\r\n\0\xff")
    sent = {path: each.data for path, each in entries().items() if each.data and each.local}
    assert sent == {"lib/env.sh": b"a=b\n", ".env": b"a=b\n"}
    assert find_script(["installer.sh"]).converted is None


def test_a_script_goes_along_wherever_it_is(job, refusal, here):
    write("run.sh", "../outer.py", "hidden/h.sh")
    write(".hostdignore", data="hidden")
    assert job(str(here / "run.sh"), "1")["command"] == ["bash", "run.sh", "1"]
    assert "hidden/h.sh" in job("hidden/h.sh")["files"]
    alone = job("--no-files", "run.sh")
    assert (alone["command"][1], list(alone["files"])) == (
        "/root/.script/run.sh",
        [".script/run.sh"],
    )
    outer = job("python", "../outer.py")
    assert outer["command"][1] == "/root/.script/outer.py" in outer["files"]
    assert "trian.py is not a file" in refusal("python", "trian.py")


# --- directories ---


def test_caches_and_environments_stay_behind_at_any_depth(job):
    write("a/.venv/x", "a/.git/HEAD", ".mypy_cache/x", "a/__pycache__/x", "env/pyvenv.cfg", "a/b")
    assert list(job("true")["files"]) == ["a/b"]


def test_hostdignore_has_the_syntax_of_gitignore(job):
    rules = "# note\n*.ckpt\n!best.ckpt\n/top\nlogs/\ndoc/**/*.pd[!x]\n!.git\n"
    write(".hostdignore", data=rules.replace("\n", "\r\n").encode("utf-16"))
    write("a/.hostdignore", data="own")
    kept = {"a/best.ckpt", "a/top", "b/logs", "own", "doc/a.pdx", ".git/HEAD"}
    write(*kept, "a/1.ckpt", "top", "a/logs/x", "doc/a.pdf", "doc/b/c/a.pdf", "a/b/own")
    assert set(job("true")["files"]) == {*kept, ".hostdignore", "a/.hostdignore"}


def test_gitignore_without_a_repository(job):
    write(".gitignore", data="*.bin\n")
    write("a/x.bin", "a/y")
    assert set(job("--gitignore", "true")["files"]) == {".gitignore", "a/y"}


@pytest.mark.skipif(not shutil.which("git"), reason="needs git")
def test_gitignore_and_its_hint(job, monkeypatch):
    write(".gitignore", data="runs/\n*.bin\n")
    write("runs/a/1", "runs/2", "tracked.bin")
    for words in (["init", "-q"], ["add", "-f", "tracked.bin"]):
        subprocess.run(["git", *words], check=True)
    assert job("true")["said"] == ""
    monkeypatch.setattr(job_directory, "MUCH_FILES", 2)
    assert "2 files that git ignores go along (runs); --gitignore" in job("true")["said"]
    found = job("--gitignore", "true")
    assert (set(found["files"]), found["said"]) == ({".gitignore", "tracked.bin"}, "")


@pytest.mark.skipif(not shutil.which("git"), reason="needs git")
@pytest.mark.parametrize(
    ("encoding", "cause"),
    [("utf-16", " is UTF-16-LE, which git cannot read"), ("cp1252", ", line 1: not UTF-8")],
)
def test_a_gitignore_that_git_would_misread_is_refused(refusal, encoding, cause):
    write("a/.gitignore", data="clé.txt\r\n".encode(encoding))
    write("a/clé.txt")
    subprocess.run(["git", "init", "-q"], check=True)
    assert f"a/.gitignore{cause}" in refusal("--gitignore", "true")


def test_links(here):
    write("d/f", "../shared/s", "../nfs/big", ".venv/tool")
    links = {
        "inner": "d/f", "d/absolute": str(here / "d/f"), "gone": "/no/such", "loop": "loop",
        "up": "..", "d/top": "..", "mounted": str(here.parent / "nfs"), "outer": "../shared",
        "ignored": ".venv/tool", "../shared/again": ".",
    }  # fmt: skip
    for path, target in links.items():
        os.symlink(target, path)
    found = entries([str(here.parent / "nfs")])
    assert {path: each.target for path, each in found.items() if each.kind == "symlink"} == {
        **{path: links[path] for path in ("inner", "gone", "loop", "up", "d/top", "mounted")},
        "d/absolute": "f",
        "outer/again": ".",
    }
    assert found["outer/s"].kind == found["ignored"].kind == "file"


def test_times_modes_and_empty_directories():
    write("tool")
    os.mkdir("empty", 0o700)
    os.chmod("tool", 0o750)
    os.utime("tool", ns=(0, 1_700_000_000_000_000_123))
    found = entries()
    assert (found["tool"].mode, found["empty"].mode, found["empty"].kind) == (0o750, 0o700, "dir")
    files = JobFiles((), lambda text: None)
    files.add_directory(gitignore=False)
    assert files.times_ns[f"{DIRECTORY}/tool"] == 1_700_000_000_000_000_123


def test_what_cannot_go_is_named(job, refusal, monkeypatch, here):
    os.mkfifo("pipe")
    assert "pipe is a socket, a pipe or a device" in job("true")["said"]
    write(os.fsdecode(b"caf\xe9"))
    assert r"caf\xe9' is not UTF-8" in refusal("true")
    write(".hostdignore", data="caf?")
    write("data/1", "data/2", "data/3")
    monkeypatch.setattr(job_directory, "SOURCE_FILES_MAX", 4)
    assert "most in data" in refusal("true")
    shutil.rmtree(here)
    assert "the current directory is gone" in refusal("true")


# --- requirements ---


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        ("requirements.txt", '"-r"'), ("pyproject.toml", '"install", "six"'),
        ("uv.lock", "sync --project"), ("environment.yml", "/opt/conda"),
    ],
)  # fmt: skip
def test_each_kind_of_requirements_has_its_installer(name, expected):
    write("requirements.txt", "uv.lock", "environment.yml")
    write("pyproject.toml", data='[project]\ndependencies = ["six"]'.encode("utf-16"))
    assert expected in json.dumps(recipe_of(job_image(None, [name], []), Contents()))


def test_requirements_that_cannot_be_installed_are_refused(refusal):
    write("r.txt", data="six\n-r more/r.txt\n")
    write("more/r.txt", data="pkg @ https://a.example/p.whl\n-e .\n")
    assert "more/r.txt, line 2: -e . is a local package" in refusal(
        "--no-files", "--requirements", "r.txt", "true"
    )
    write("pyproject.toml", data='[project]\ndynamic = ["dependencies"]')
    assert "no dependencies" in refusal("--requirements", "pyproject.toml", "true")
