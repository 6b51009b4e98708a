"""Spot notices, from a fake metadata service on the loopback."""

import datetime
import threading
from http.server import ThreadingHTTPServer

import pytest

from hostd.cloud.bootstrap import spot
from hostd.config import load
from hostd.errors import ConfigError, ConnectionError
from tests.daemon_process import free_port
from tests.fakes.metadata import metadata_handler

NOW = datetime.datetime(2030, 1, 1, tzinfo=datetime.UTC)
NOW_US = int(NOW.timestamp() * 1e6)


@pytest.fixture
def service(monkeypatch):
    monkeypatch.setattr(spot, "TIMEOUT_S", 60)
    notices = {}
    with ThreadingHTTPServer(("127.0.0.1", 0), metadata_handler(notices)) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield f"http://127.0.0.1:{server.server_port}", notices
        server.shutdown()


@pytest.mark.parametrize(
    ("provider", "ahead_s", "left_s"),
    [("aws", 100, 100), ("aws", -5, 0), ("aws", 9_999, 120), ("gcp", 100, 30)],
)
async def test_a_notice_says_how_long_is_left(service, provider, ahead_s, left_s):
    url, notices = service
    assert await spot.read_notice(provider, url, NOW_US) is None
    notices["127.0.0.1"] = NOW + datetime.timedelta(seconds=ahead_s)
    assert (await spot.read_notice(provider, url, NOW_US)).left_s == left_s


@pytest.mark.parametrize("provider", ["aws", "gcp"])
async def test_no_answer_is_an_error_and_not_the_lack_of_a_notice(provider):
    url = f"http://127.0.0.1:{free_port()}"
    with pytest.raises(ConnectionError, match=f"metadata service at {url} cannot be used"):
        await spot.read_notice(provider, url, NOW_US)


@pytest.mark.parametrize(
    ("key", "value"),
    [("metadata_url", "127.0.0.1"), ("metadata_url", "http://127.0.0.1/a"), ("bundle_dir", "dist")],
)
def test_bad_settings_are_refused(tmp_path, key, value):
    (tmp_path / "empty").touch()
    with pytest.raises(ConfigError, match=f"cloud.{key} is .*, expected"):
        load(flags={f"cloud.{key}": value}, environ={}, path=tmp_path / "empty")
