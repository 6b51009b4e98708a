"""Paths that would cost the daemon many times their size are refused where they come in."""

from contextlib import closing

import pytest

from hostd.api.bodies.lengths import check_lengths
from hostd.errors import InvalidError
from hostd.model.disk import UploadCheck
from hostd.sdk.client import Client
from tests.state_host import TOKEN, StateHost

LONG = "a/" * 3_000


def test_overlong_and_very_deep_paths_are_refused(tmp_path):
    deep = [{"path": f"/{number}" + "/a" * 2_000, "kind": "dir"} for number in range(300)]
    link = {"path": "/link", "kind": "symlink", "target": LONG}
    job = {"name": "j", "image_id": "im-1", "command": ["true"]}
    mount = {"kind": "volume", "path": "/v", "volume_id": "vo-1", "sub_path": LONG}
    with StateHost(tmp_path) as host, closing(Client(url=host.url, token=TOKEN)) as client:
        wanted = {"kind": "volume", "name": "v", "create": "new"}
        volume = "/volumes/" + client.request("POST", "/api/v1/objects", wanted)["id"]
        for route, body, reason in [
            (f"{volume}/fits", {"size_bytes": 1, "paths": [LONG * 100]}, "paths has a text of"),
            (f"{volume}/upload", {"files": [link]}, "target has a text of 6,000"),
            (f"{volume}/upload", {"files": deep}, "more than 400,000 directories"),
            ("/jobs", job | {"mounts": [mount]}, "sub_path has a text of"),
            ("/jobs", job | {"image_id": LONG * 200}, "image_id has a text of"),
        ]:
            with pytest.raises(InvalidError, match=reason):
                client.request("POST", f"/api/v1{route}", body)


def test_directories_that_many_paths_share_count_once():
    paths = ["a/" * 100 + f"{number}/file" for number in range(5_000)]
    assert check_lengths(UploadCheck(size_bytes=1, paths=paths)) is None
