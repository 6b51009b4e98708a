"""A pointer of Git LFS never goes along in the place of its file."""

import subprocess

import pytest

from hostd.errors import InvalidError
from hostd.sdk.submission.job_directory import JobFiles
from tests.support.projects import write_files


def pointer(size):
    return f"version https://git-lfs.github.com/spec/v1\noid sha256:{'a' * 64}\nsize {size}\n"


@pytest.fixture
def sent(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("GIT_CONFIG_NOSYSTEM", "1")
    monkeypatch.setenv("GIT_CONFIG_GLOBAL", "/dev/null")

    def send(files, *, is_tracked=False):
        write_files(tmp_path, files)
        if is_tracked:
            for words in (["init", "-q"], ["add", "."]):
                subprocess.run(["git", *words], check=True, capture_output=True)
        listed = JobFiles((), pytest.fail)
        listed.add_directory(gitignore=False)
        return [path.removeprefix("/root/job/") for path in listed.sizes]

    return send


@pytest.mark.parametrize("text", [pointer(1), pointer(10**13), pointer(12).replace("\n", "\r\n")])
def test_a_pointer_from_an_archive_is_refused(sent, text):
    with pytest.raises(InvalidError, match=r"data/x\.csv is a pointer of Git LFS") as raised:
        sent({"data/x.csv": text})
    assert "git lfs pull" in raised.value.hint


def test_the_pointers_of_a_clone_are_refused(sent):
    files = {".gitattributes": "*.pt filter=lfs", "a.pt": pointer(5), "b.pt": pointer(6)}
    with pytest.raises(InvalidError, match=r"a\.pt and 1 more are pointers"):
        sent(files, is_tracked=True)


def test_a_pointer_that_every_clone_has_as_text_goes_along(sent):
    assert sent({"fixture.txt": pointer(5)}, is_tracked=True) == ["fixture.txt"]


def test_a_pointer_that_is_left_out_does_not_matter(sent):
    files = {".hostdignore": "*.pt", "a.pt": pointer(5), "notes": "x" * 130}
    assert set(sent(files)) - {".hostdignore"} == {"notes"}
