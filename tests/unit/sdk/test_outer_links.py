"""Every way of sending files names a link that leads out of the project, while it lists them."""

import pytest

from hostd.sdk import source
from hostd.sdk.local_files import LocalCopy, LocalDockerfile
from hostd.sdk.projects.packages import text_of
from hostd.sdk.submission.job_directory import JobFiles
from hostd.sdk.transfer.volume_tree import VolumeTree

WAYS = {
    "job": lambda: JobFiles((), print).add_directory(gitignore=False),
    "directory": lambda: source.directory(".", "/code", None),
    "file": lambda: source.one_file("link", "/file"),
    "included list": lambda: LocalCopy.of_requirements("list.txt", "/list").entries(),
    "project's file": lambda: text_of("link"),
    "Dockerfile": lambda: LocalDockerfile(
        path="link", context_dir=".", build_args={}, ignore=None
    ).entries(),
    "volume": lambda: list(VolumeTree(".", print, files_only=False).entries()),
    "batch": lambda: list(VolumeTree(".", print, files_only=True).entries()),
}


@pytest.fixture
def project(tmp_path, monkeypatch):
    for name in ("project", "personal"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "notes").write_text("FROM scratch\n")
    (tmp_path / "project/list.txt").write_text("-r link\n")
    monkeypatch.chdir(tmp_path / "project")
    return tmp_path / "project"


@pytest.mark.parametrize("way", WAYS)
def test_a_link_to_a_file_outside_is_named_once(project, capsys, way):
    (project / "link").symlink_to("../personal/notes")
    WAYS[way]()
    WAYS[way]()
    (line,) = capsys.readouterr().err.splitlines()
    assert f"link is a link that leads outside, to {project.parent}/personal/notes" in line


@pytest.mark.parametrize("way", WAYS)
def test_a_link_inside_is_not_named(project, capsys, way):
    (project / "link").symlink_to("notes")
    WAYS[way]()
    assert capsys.readouterr().err == ""


@pytest.mark.parametrize(
    "send",
    [
        WAYS["job"],
        WAYS["directory"],
        lambda: source.directory("assets/", "/assets", None),
        lambda: source.one_file("assets/notes", "/notes"),
    ],
)
def test_a_link_to_a_directory_outside_is_named(project, capsys, send):
    (project / "assets").symlink_to("../personal")
    send()
    assert "assets is a link that leads outside" in capsys.readouterr().err


def test_many_links_neither_flood_the_terminal_nor_hide_another(project, capsys):
    for number in range(50):
        (project / f"a{number}").symlink_to("../personal/notes")
    (project.parent / "key").touch()
    (project / "z").symlink_to("../key")
    WAYS["job"]()
    lines = capsys.readouterr().err.splitlines()
    assert len(lines) == 12
    assert "z is a link" in lines[-1]
