"""A file that .hostdignore or --gitignore leaves out does not travel, by any way."""

import os
import subprocess
from pathlib import Path

import pytest

from hostd.errors import InvalidError
from hostd.sdk.submission.job_directory import DIRECTORY, JobFiles
from hostd.sdk.submission.job_image import job_image

KEY = "API_KEY=made-up"


def write(files):
    for name, text in files.items():
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_text(text)


def git(*words):
    subprocess.run(["git", *words], check=True, capture_output=True, timeout=60)


def sent(*, gitignore=False, said=None):
    """Return the content of each file that a job gets, and the target of each link."""
    files = JobFiles((), (said if said is not None else []).append)
    files.add_directory(gitignore=gitignore)
    return {
        each.remote.removeprefix(f"{DIRECTORY}/"): each.target or Path(each.local).read_text()
        for each in files.entries()
        if each.kind != "dir"
    }


@pytest.fixture(autouse=True)
def _in_a_repository(tmp_path, monkeypatch):
    (tmp_path / "project").mkdir()
    monkeypatch.chdir(tmp_path / "project")
    git("init", "-q")


@pytest.fixture(params=[".hostdignore", ".gitignore", ".git/info/exclude", ".gitignore, no git"])
def gitignore(request, monkeypatch):
    """Ignore keys in one of the ways, and return whether that needs --gitignore."""
    name, _, lacks_git = request.param.partition(",")
    write({name: "*.pem\n/work/private/\n/shared/token\n"})
    if lacks_git:
        monkeypatch.setenv("PATH", "/nowhere")
    return name != ".hostdignore"


def test_the_rules_of_the_top_hold_in_a_subdirectory(gitignore, monkeypatch):
    write({"work/a.pem": KEY, "work/private/notes": KEY, "work/deep/private/b": "b"})
    monkeypatch.chdir("work")
    assert sent(gitignore=gitignore) == {"deep/private/b": "b"}


def test_no_link_brings_an_ignored_file(gitignore, monkeypatch):
    write({"work/a.pem": KEY, "work/private/notes": KEY, "shared/token": KEY, "shared/b": "b"})
    monkeypatch.chdir("work")
    links = {"file": "a.pem", "folder": "private", "in": "private/notes", "up": "../shared/token"}
    for name, target in {**links, "library": "../shared"}.items():
        os.symlink(target, name)
    said = []
    assert sent(gitignore=gitignore, said=said) == {**links, "library/b": "b"}
    assert "file is a link to a.pem, which is left out" in said


def test_a_dockerfile_copies_no_ignored_file(gitignore):
    write({"Dockerfile": "FROM scratch\nCOPY . /app\n", "a.pem": KEY, "work/private/notes": KEY})
    write({".dockerignore": "large\n", "large": "", "work/b": "b"})
    (step,) = job_image("Dockerfile", (), (), gitignore=gitignore).steps
    names = {each.remote for each in step.entries() if not each.remote.startswith(".")}
    assert names - {"work"} == {"Dockerfile", "work/b"}


def test_a_nearer_line_keeps_a_file(monkeypatch):
    write({".hostdignore": "*.pem\n", "work/.hostdignore": "!ca.pem\n.hostdignore\n"})
    write({"work/ca.pem": "public", "work/a.pem": KEY})
    monkeypatch.chdir("work")
    assert sent() == {"ca.pem": "public"}


@pytest.mark.parametrize("line", ["scratch/", "scratch/*", "*"])
def test_a_job_from_an_ignored_directory_has_its_files_but_no_keys(line, monkeypatch):
    write({".gitignore": f"{line}\n*.pem\n", "scratch/a.pem": KEY, "scratch/b": "b"})
    monkeypatch.chdir("scratch")
    assert sent(gitignore=True) == {"b": "b"}


def test_an_inner_repository_is_asked_itself():
    git("init", "-q", "inner")
    write({"inner/.gitignore": "*.bin\n", "inner/tracked.bin": "b", "inner/other.bin": KEY})
    write({"inner/.git/info/exclude": "token\n", "inner/token": KEY})
    git("-C", "inner", "add", "--force", "tracked.bin")
    assert sent(gitignore=True) == {"inner/.gitignore": "*.bin\n", "inner/tracked.bin": "b"}


@pytest.mark.root
def test_a_repository_that_git_refuses_is_not_guessed_at(monkeypatch):
    for scope in ("GLOBAL", "SYSTEM"):
        monkeypatch.setenv(f"GIT_CONFIG_{scope}", os.devnull)
    write({"b": "b"})
    os.chown(".", 1234, 1234)
    with pytest.raises(InvalidError, match="git cannot list .* dubious ownership"):
        sent(gitignore=True)
    assert sent() == {"b": "b"}


@pytest.mark.root
def test_a_strangers_file_above_the_project_has_no_say():
    write({"../.hostdignore": "*\n", "b": "b"})
    assert sent() == {}
    os.chown("..", 1234, 1234)
    assert sent() == {"b": "b"}


def test_a_link_of_a_clone_does_not_lead_out_of_it(monkeypatch):
    write({"../personal/notes": KEY, "../data/set": "set", "shared/b": "b", "work/c": "c"})
    os.symlink("../../personal", "work/assets")
    os.symlink("../shared", "work/library")
    git("add", ".")
    os.symlink("../../data", "work/own")
    monkeypatch.chdir("work")
    said = []
    expected = {"assets": "../../personal", "c": "c", "library/b": "b", "own/set": "set"}
    assert sent(said=said) == expected
    assert "git tracks the link assets" in said[0]
