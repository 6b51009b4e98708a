"""A job gets what its branches, tags, wheels and addresses mean when it is submitted."""

import json
import os
import re
import secrets
import shlex
import shutil
import subprocess
import sys
from typing import NamedTuple

import pytest

import hostd
from hostd.runner.project.tool_versions import TESTED
from hostd.sdk.building import build_whole
from tests.daemon_process import DaemonProcess, free_port, shared_data_dir
from tests.support.addresses import addresses_on_a_device
from tests.support.package_servers import (
    GIT_ENV,
    library,
    package_server,
    write_sdist,
    write_wheel,
)
from tests.support.projects import write_files

pytestmark = pytest.mark.whole_image

PROBE = """import importlib.util, json, pathlib, sys
folder = pathlib.Path(importlib.util.find_spec(sys.argv[1]).origin).parent
print(json.dumps({each.name: each.read_text() for each in folder.glob("*.*")}))
"""
"""Prints the installed files of a package."""


@pytest.fixture(scope="module")
def address():
    with addresses_on_a_device() as addresses:
        yield addresses[0]


@pytest.fixture(scope="module")
def server(tmp_path_factory, address):
    with package_server(tmp_path_factory.mktemp("served"), address) as running:
        yield running


@pytest.fixture(scope="module")
def daemon(address):
    settings = {"runtime.open_addresses": address, "api.listen": f"127.0.0.1:{free_port()}"}
    with DaemonProcess(shared_data_dir(), **settings) as process:
        yield process


@pytest.fixture(scope="module")
def tools(tmp_path_factory):
    """The directory of a pip and a uv that know nothing of hostd."""
    folder = tmp_path_factory.mktemp("tools")
    subprocess.run([sys.executable, "-m", "venv", folder], check=True, timeout=300)
    install = [folder / "bin/pip", "install", "-q", f"uv=={TESTED['uv']}"]
    subprocess.run(install, check=True, timeout=600)
    return folder / "bin"


class Study:
    """A project with one library, whose name no other test uses."""

    def __init__(self, daemon, server, directory):
        self.daemon, self.server, self.directory = daemon, server, directory
        self.name = f"lab{secrets.token_hex(4)}"
        self.git = f"{server.url}/{self.name}.git"
        directory.mkdir()

    def filled(self, text):
        wheel = f"{self.server.url}/{self.name}-1.0-py3-none-any.whl"
        places = {"GIT": self.git, "WHEEL": wheel, "SERVER": self.server.url, "NAME": self.name}
        return re.sub("|".join(places), lambda found: places[found[0]], text)

    def write(self, files):
        write_files(self.directory, {path: self.filled(text) for path, text in files.items()})

    def hostctl(self, *words, succeeds=True):
        more = {"cwd": self.directory, "stdin": subprocess.DEVNULL, "timeout_s": 800}
        done = self.daemon.hostctl("-y", *words, **more)
        assert (done.returncode == 0) == succeeds, done.stdout + done.stderr
        return done

    def submit(self, options, **more):
        words = (*shlex.split(self.filled(options)), "--", "python", "-c", PROBE, self.name)
        return self.hostctl("submit", "--wait", "--cpu", "0.1", *words, **more)

    def installed(self, options):
        return json.loads(self.submit(options).stdout)

    def in_image(self, image_id):
        line = shlex.join(["python", "-c", PROBE, self.name])
        return json.loads(self.hostctl("shell", image_id, "-c", line).stdout)

    # Each of these publishes an edition of the library in its own way.

    def push(self, edition):
        return self.server.push(self.name, library(self.name, edition))

    def push_to_subdirectory(self, edition):
        files = library(self.name, edition)
        self.server.push(self.name, {f"python/{path}": text for path, text in files.items()})

    def push_below_another(self, edition):
        self.push(edition)
        if edition == "old":
            outer = library(f"{self.name}top", "top", f"{self.name} @ git+{self.git}@main")
            self.server.push(f"{self.name}top", outer)

    def push_with_lfs(self, edition):
        data = self.server.lfs_files(f"{self.name}/table.csv", f"{edition},1\n")
        return self.server.push(self.name, {**library(self.name, edition), **data})

    def upload_wheel(self, edition):
        write_wheel(self.server.root, self.name, edition)

    def upload_sdist(self, edition):
        write_sdist(self.server.root, self.name, edition)

    def upload_list(self, edition):
        commit = self.push(edition)
        write_files(self.server.root, {f"{self.name}.txt": f"git+{self.git}@{commit}\n"})

    def build_wheel(self, edition):
        write_wheel(self.directory / "wheels", self.name, edition)

    def add_newer_wheel(self, edition):
        version = "1.0" if edition == "old" else "2.0"
        write_wheel(self.directory / "wheels", self.name, edition, version)

    def build_sdist(self, edition):
        write_sdist(self.directory / "wheels", self.name, edition)


@pytest.fixture
def study(daemon, server, tmp_path):
    return Study(daemon, server, tmp_path / "study")


def edition(text):
    return {"__init__.py": f"EDITION = {text!r}\n"}


def listed(*lines):
    return {"requirements.txt": "\n".join(lines) + "\n"}


def described(dependency, more="[tool.uv]\npackage = false"):
    head = '[project]\nname = "study"\nversion = "1"\nrequires-python = ">=3.11"\n'
    return {"pyproject.toml": f'{head}dependencies = ["{dependency}"]\n{more}\n'}


def with_source(table):
    return described("NAME", f"[tool.uv.sources]\nNAME = {{ {table} }}")


class Project(NamedTuple):
    publish: object
    files: dict
    options: str = "--project"
    by_hand: str = "pip install -r requirements.txt"


BRANCH = "NAME @ git+GIT@main"
FOUND = ("--find-links wheels", "NAME")
POETRY = """[tool.poetry]
package-mode = false
[tool.poetry.dependencies]
python = "^3.11"
NAME = { git = "GIT", branch = "main" }
"""
BY_NAME = f"pip install '{BRANCH}'"
PROJECTS = {
    "branch": Project(Study.push, listed(BRANCH)),
    "default branch": Project(Study.push, listed("git+GIT")),
    "moved tag": Project(Study.push, listed("git+GIT@stable#egg=NAME")),
    "subdirectory": Project(Study.push_to_subdirectory, listed(f"{BRANCH}#subdirectory=python")),
    "included list": Project(Study.push, {**listed("-r lab/a.txt"), "lab/a.txt": BRANCH}),
    "list for pip": Project(Study.push, listed("--no-index", BRANCH)),
    "plain list": Project(Study.push, listed(BRANCH), "--requirements requirements.txt"),
    "option": Project(Study.push, {}, f"--pip '{BRANCH}'", BY_NAME),
    "setup": Project(Study.push, {}, f'--setup "{BY_NAME}"', BY_NAME),
    "setup with a list": Project(
        Study.push, listed(BRANCH), "--setup 'pip install -r requirements.txt'"
    ),
    "dependency of a dependency": Project(
        Study.push_below_another, listed("git+SERVER/NAMEtop.git")
    ),
    "both direct and indirect": Project(
        Study.push_below_another,
        listed("git+SERVER/NAMEtop.git", BRANCH),
        "--requirements requirements.txt",
    ),
    "uv": Project(Study.push, described(BRANCH), by_hand="uv sync"),
    "uv source": Project(Study.push, with_source('git = "GIT", tag = "stable"'), by_hand="uv sync"),
    "uv address": Project(Study.upload_wheel, with_source('url = "WHEEL"'), by_hand="uv sync"),
    "uv find-links": Project(
        Study.build_wheel,
        described("NAME", '[tool.uv]\nfind-links = ["wheels"]\nno-index = true'),
        by_hand="uv sync",
    ),
    "pyproject": Project(
        Study.push, described(BRANCH, ""), "--requirements pyproject.toml", BY_NAME
    ),
    "poetry": Project(Study.push, {"pyproject.toml": POETRY}, by_hand=BY_NAME),
    "wheel by address": Project(Study.upload_wheel, listed("NAME @ WHEEL")),
    "wheel as an option": Project(Study.upload_wheel, {}, "--pip WHEEL", "pip install WHEEL"),
    "archive by address": Project(
        Study.upload_sdist, listed("SERVER/NAME-1.0.tar.gz"), "--requirements requirements.txt"
    ),
    "list by address": Project(Study.upload_list, listed("-r SERVER/NAME.txt")),
    "rebuilt wheel": Project(Study.build_wheel, listed(*FOUND)),
    "newer wheel": Project(Study.add_newer_wheel, listed(*FOUND)),
    "wheel by path": Project(
        Study.build_wheel,
        {},
        "--pip wheels/NAME-1.0-py3-none-any.whl",
        "pip install -f wheels NAME",
    ),
    "find-links as an option": Project(
        Study.build_wheel, {}, "--pip 'NAME --find-links wheels'", "pip install -f wheels NAME"
    ),
    "rebuilt archive": Project(Study.build_sdist, listed(*FOUND)),
    "rebuilt archive for pip": Project(Study.build_sdist, listed("--no-index", *FOUND)),
    "wheel in a setup": Project(
        Study.build_wheel,
        {},
        "--setup 'uv pip install --no-index -f wheels NAME'",
        "pip install -f wheels NAME",
    ),
}


def by_hand(study, tools, line):
    """Return the library's files after a line of pip or uv has run in a clean clone."""
    clone = shutil.copytree(study.directory, study.directory.with_name("clone"))
    env = {**os.environ, **GIT_ENV, "UV_NO_CACHE": "1", "PIP_NO_CACHE_DIR": "1"}
    env.update(UV_PYTHON=sys.executable, PIP_TARGET="packages", PYTHONPATH="packages")
    tool, *words = shlex.split(study.filled(line))
    subprocess.run([tools / tool, *words], cwd=clone, env=env, check=True, timeout=300)
    python = clone / ".venv/bin/python" if tool == "uv" else tools / "python"
    probe = [python, "-c", PROBE, study.name]
    return json.loads(subprocess.check_output(probe, cwd=clone, env=env, timeout=60))


@pytest.mark.long
@pytest.mark.parametrize("name", PROJECTS)
def test_after_a_change_a_job_has_the_files_of_a_clean_clone(study, tools, name):
    project = PROJECTS[name]
    study.write(project.files)
    project.publish(study, "old")
    assert study.installed(project.options) == edition("old")
    project.publish(study, "new")
    assert study.installed(project.options) == by_hand(study, tools, project.by_hand)
    assert study.installed(project.options) == edition("new")


def test_a_job_gets_the_newest_commit_and_its_replay_the_recorded_one(study):
    option, first = f"--pip '{BRANCH}'", study.push("old")
    assert study.installed(f"--name {study.name} {option}") == edition("old")
    study.push("new")
    assert study.installed(option) == edition("new")
    assert f"{study.git}@main at {first}" in study.hostctl("job", "show", study.name).stdout
    replay = study.hostctl("job", "replay", study.name, "--wait")
    assert json.loads(replay.stdout) == edition("old")


def test_a_source_that_cannot_be_reached_fails_the_submission(study):
    said = study.submit(f"--pip '{BRANCH}'", succeeds=False).stderr
    assert f"{study.git}@main cannot be resolved" in said
    assert f"git+{study.git}@COMMIT" in said


@pytest.mark.long
def test_a_pinned_commit_and_an_unchanged_branch_build_nothing(study, server):
    pinned, moving = f"--pip git+GIT@{study.push('old')}", f"--pip '{BRANCH}'"
    study.submit(pinned)
    study.submit(moving)
    assert "is queued while" not in study.submit(moving).stderr
    server.asked.clear()
    assert study.installed(pinned) == edition("old")
    assert server.asked == []


@pytest.mark.long
def test_an_extra_that_is_left_out_need_not_be_reachable(study):
    study.push("old")
    extra = '[project.optional-dependencies]\nmore = ["x @ git+SERVER/missing.git"]'
    study.write(described(BRANCH, extra))
    assert study.installed("--project") == edition("old")


@pytest.mark.long
def test_a_lock_keeps_its_commit_and_brings_lfs_files(study, tools):
    study.push_with_lfs("old")
    study.write(described(BRANCH))
    env = {**os.environ, **GIT_ENV, "UV_NO_CACHE": "1", "UV_PYTHON": sys.executable}
    subprocess.run([tools / "uv", "lock"], cwd=study.directory, env=env, check=True, timeout=300)
    study.push_with_lfs("new")
    expected = {**edition("old"), "table.csv": "old,1\n"}
    done = study.submit("--project")
    assert json.loads(done.stdout) == expected
    assert "out of date" not in done.stderr
    image = hostd.Image.debian_slim().uv_sync(study.directory, uv_version=TESTED["uv"])
    assert study.in_image(build_whole(study.daemon.client(), image, verbose=False)) == expected


@pytest.mark.long
@pytest.mark.parametrize("name", ["branch", "option", "uv", "poetry"])
def test_an_lfs_file_arrives_as_its_content(study, name):
    study.write(PROJECTS[name].files)
    study.push_with_lfs("old")
    assert study.installed(PROJECTS[name].options)["table.csv"] == "old,1\n"


IMAGES = {
    "pip_install": (Study.push, lambda image, s: image.pip_install(s.filled(BRANCH))),
    "uv_pip_install": (
        Study.upload_wheel,
        lambda image, s: image.uv_pip_install(s.filled("WHEEL")),
    ),
    "from_requirements": (
        Study.push,
        lambda image, s: image.pip_install_from_requirements(s.directory / "requirements.txt"),
    ),
    "copied wheel": (
        Study.build_wheel,
        lambda image, s: image.add_local_dir(
            s.directory / "wheels", "/w", copy=True
        ).uv_pip_install(s.name, find_links="/w"),
    ),
}


@pytest.mark.long
@pytest.mark.parametrize("name", IMAGES)
def test_an_image_of_the_sdk_follows_its_sources(study, name):
    publish, extend = IMAGES[name]
    study.write(listed(BRANCH))
    image = extend(hostd.Image.debian_slim(), study)
    for text in ("old", "new"):
        publish(study, text)
        built = build_whole(study.daemon.client(), image, verbose=False)
        assert study.in_image(built) == edition(text)


APP = """import hostd
app = hostd.App("NAME")

@app.function(image=hostd.Image.debian_slim().pip_install("git+GIT@main"), cpu=0.1)
def show():
    import NAME
    return NAME.EDITION
"""


@pytest.mark.long
def test_a_deploy_gets_the_newest_commit(study):
    study.write({"app.py": APP})
    for text in ("old", "new"):
        study.push(text)
        study.hostctl("deploy", "app.py")
        assert study.hostctl("call", f"{study.name}.show").stdout.strip().strip('"') == text


@pytest.mark.long
def test_asking_about_an_unchanged_branch_leaves_no_further_image(study):
    def images():
        return {e["id"] for e in study.daemon.client().request("GET", "/api/v1/images")["items"]}

    study.push("old")
    study.submit(f"--pip '{BRANCH}'")
    before = images()
    study.submit(f"--pip '{BRANCH}'")
    assert images() <= before


def built_with_pin(study, step, **pin):
    """Return the last event of a build whose source was resolved at some earlier time."""
    steps = [{"op": "from", "image": "debian_slim"}, {**step, "pins": [pin]}]
    request = {"recipe": {"steps": steps}}
    return list(study.daemon.client().lines("POST", "/api/v1/builds", request))[-1]


@pytest.mark.long
@pytest.mark.parametrize("method", ["pip_install", "uv_pip_install"])
@pytest.mark.parametrize("revision", ["main", "stable", ""])
def test_a_late_build_gets_the_commit_of_its_submission(study, method, revision):
    first = study.push_with_lfs("old")
    study.push_with_lfs("new")
    wanted = f"{study.name} @ git+{study.git}@{revision}".removesuffix("@")
    step = getattr(hostd.Image.debian_slim(), method)(wanted).steps[-1]
    last = built_with_pin(study, step, address=study.git, revision=revision, content=first)
    assert last["kind"] == "done", str(last["problem"])
    assert study.in_image(last["image_id"]) == {**edition("old"), "table.csv": "old,1\n"}


@pytest.mark.long
def test_a_push_during_the_build_does_not_enter_its_image(study, server):
    first = study.push("old")
    server.on_request[f"/{study.name}-push"] = lambda: study.push("new")
    push = f"python -c 'import urllib.request as r; r.urlopen(\"{server.url}/{study.name}-push\")'"
    step = {"op": "run", "command": f"{push}; pip install git+{study.git}@main"}
    last = built_with_pin(study, step, address=study.git, revision="main", content=first)
    assert server.git(study.name, "rev-parse", "main") != first
    assert study.in_image(last["image_id"]) == edition("old")


@pytest.mark.long
def test_a_late_build_refuses_a_file_that_has_changed(study):
    study.upload_wheel("new")
    step = hostd.Image.debian_slim().pip_install(study.filled("WHEEL")).steps[-1]
    last = built_with_pin(study, step, address=study.filled("WHEEL"), content="0" * 64)
    assert "has changed since it was submitted" in str(last["problem"])


@pytest.mark.long
@pytest.mark.parametrize("options", ["--project", "--requirements requirements.txt"])
def test_an_index_stays_as_first_resolved_until_a_rebuild(study, server, options):
    folder = server.root / study.name
    study.write(listed("--find-links SERVER/NAME/", "--trusted-host " + server.url[7:], "NAME"))
    write_wheel(folder, study.name, "old")
    assert study.installed(options) == edition("old")
    write_wheel(folder, study.name, "new", "2.0")
    assert study.installed(options) == edition("old")
    assert study.installed(f"--rebuild {options}") == edition("new")
    assert study.installed(options) == edition("new")
