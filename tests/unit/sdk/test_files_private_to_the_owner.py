"""The client tells the lab which of a job's files git ignores."""

import subprocess

import pytest

from hostd.model.jobs import IGNORED_PATHS_MAX
from hostd.sdk.submission import job_private
from hostd.sdk.submission.job_directory import DIRECTORY, JobFiles
from tests.support.projects import write_files


def git(directory, *words):
    subprocess.run(["git", *words], cwd=directory, check=True, capture_output=True, timeout=60)


@pytest.fixture
def project(tmp_path, monkeypatch):
    write_files(tmp_path, {".gitignore": ".env\ndata/\n*.key\n", "run.py": "", ".env": "KEY=1"})
    git(tmp_path, "init", "-q")
    monkeypatch.chdir(tmp_path)
    return tmp_path


def listed(warn=pytest.fail):
    files = JobFiles((), lambda text: None)
    files.add_directory(gitignore=False)
    return [e.removeprefix(f"{DIRECTORY}/") for e in job_private.ignored_by_git(files, warn)]


def test_only_the_topmost_paths_are_listed(project):
    write_files(project, {"data/a/b": "", "data-loader.py": "", "sub/.env": "", "sub/a.py": ""})
    assert listed() == [".env", "data", "sub/.env"]


def test_a_tracked_file_is_not_ignored(project):
    git(project, "add", "-f", ".env")
    assert listed() == []


def test_hostdignore_cannot_make_a_file_public(project):
    write_files(project, {".hostdignore": "!.env\n"})
    assert listed() == [".env"]


def test_the_rules_hold_from_a_subdirectory_and_through_links(project, monkeypatch):
    write_files(
        project, {"sub/a.key": "", "sub/a.py": "", "data/a": "", "lib/b.key": "", "lib/c": ""}
    )
    for name, target in (("settings", ".env"), ("rows", "data"), ("lib", "lib")):
        (project / "sub" / name).symlink_to(f"../{target}")
    monkeypatch.chdir(project / "sub")
    assert listed() == ["a.key", "lib/b.key", "rows", "settings"]


def test_an_inner_repository_has_its_own_rules(project):
    write_files(project, {"inner/.git-keep": "", "inner/own": "", "inner/.gitignore": "own\n"})
    git(project / "inner", "init", "-q")
    assert listed() == [".env", "inner/own"]


def test_a_copy_without_its_repository_keeps_its_rules(tmp_path, monkeypatch):
    write_files(tmp_path, {".gitignore": ".env\n", ".env": "", "run.py": ""})
    monkeypatch.chdir(tmp_path)
    assert listed() == [".env"]


def test_all_files_are_private_if_git_cannot_answer(project):
    (project / ".git/config").write_text("[broken")
    warnings = []
    assert listed(warnings.append) == [".env", ".gitignore", "run.py"]
    assert "readers get none of its code" in warnings[0]


def test_too_many_paths_become_their_directory(project):
    many = {f"keys/{number}.key": "" for number in range(IGNORED_PATHS_MAX)}
    write_files(project, {**many, "keys/README": ""})
    assert listed() == [".env", "keys"]
