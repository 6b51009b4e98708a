"""When the file at an address is hashed again."""

import hashlib
import os

import pytest

from hostd.runner.pins import declared, downloads, notes
from hostd.shared.package_sources import Source
from tests.support.package_servers import FIXED_TIME, package_server


@pytest.fixture
def server(tmp_path, monkeypatch):
    monkeypatch.setattr(notes, "CACHE", tmp_path)
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    with package_server(tmp_path, "127.0.0.1") as running:
        yield running


def hash_after_upload(server, content, time_s):
    (server.root / "a.zip").write_bytes(content)
    os.utime(server.root / "a.zip", (time_s, time_s))
    return downloads.present(f"{server.url}/a.zip")[0]


@pytest.mark.parametrize(
    ("size", "times_s", "is_read_again"),
    [
        (10, (FIXED_TIME, FIXED_TIME), True),
        (100, (FIXED_TIME, FIXED_TIME), False),
        (100, (FIXED_TIME, FIXED_TIME + 1), True),
        (100, (2 * FIXED_TIME, 2 * FIXED_TIME), True),
    ],
    ids=["small", "large", "with another date", "too young for its date to tell"],
)
def test_only_a_large_file_is_known_by_its_headers(
    server, monkeypatch, size, times_s, is_read_again
):
    monkeypatch.setattr(downloads, "LARGE_BYTES", 100)
    hash_after_upload(server, b"a" * size, times_s[0])
    expected = hashlib.sha256((b"b" if is_read_again else b"a") * size).hexdigest()
    assert hash_after_upload(server, b"b" * size, times_s[1]) == expected


def test_a_missing_file_is_reported_without_its_token(server):
    address = server.url.replace("://", "://ada:s3cret@") + "/missing.whl?key=s3cret"
    with pytest.raises(notes.SourceError, match="404") as caught:
        downloads.present(address)
    assert "s3cret" not in str(caught.value)


def test_a_list_at_an_address_names_further_sources(server):
    text = "idna==3.6\r\n-r more/b.txt\r\nsix @ git+https://git.example/six.git@main\r\n"
    (server.root / "a.txt").write_text(text, encoding="utf-8-sig")
    assert downloads.present(f"{server.url}/a.txt")[1] == [
        Source("https://git.example/six.git", "main"),
        Source(f"{server.url}/more/b.txt"),
    ]


def test_a_dependency_may_keep_its_own_in_a_list_of_any_name():
    files = {
        "setup.py": "setup(install_requires=read('deps.txt'), license=read('LICENSE.txt'))",
        "deps.txt": "six @ git+https://git.example/six.git@main",
        "LICENSE.txt": "See\n  https://licenses.example/a\nor pip install git+https://a.example/b",
    }
    found = declared.in_files(lambda name: files.get(name, ""))
    assert [each[:2] for each in found] == [("https://git.example/six.git", "main")]
