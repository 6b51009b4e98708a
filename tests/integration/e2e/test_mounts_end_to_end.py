"""Directories of the host and buckets in real containers."""

import os
import pwd

import pytest
from moto.server import ThreadedMotoServer

from hostd.errors import NotFoundError, PermissionDeniedError
from tests.daemon_process import DaemonProcess, shared_data_dir

NOBODY = pwd.getpwnam("nobody").pw_uid


@pytest.fixture
def lab(tmp_path, monkeypatch):
    """What the administrator and a cloud offer."""
    server = ThreadedMotoServer(ip_address="127.0.0.1", port=0, verbose=False)
    server.start()
    monkeypatch.setenv("LAB_BUCKETS", "http://{}:{}".format(*server.get_host_and_port()))
    directory = tmp_path / "lab"
    directory.mkdir()
    (directory / "link").symlink_to("/etc")
    monkeypatch.setenv("LAB_DIRECTORY", str(directory))
    os.chown(directory, NOBODY, NOBODY)
    settings = {"runtime.host_directories": f"/nowhere:ro,{directory}:owner=nobody"}
    with DaemonProcess(shared_data_dir(), **settings) as daemon:
        monkeypatch.setenv("HOSTD_SOCKET", str(daemon.socket))
        yield directory, daemon
    server.stop()


def test_allowed_directories_and_buckets_are_mounted_and_others_refused(lab, monkeypatch):
    import boto3
    import mounting

    lab, daemon = lab
    s3 = boto3.client(
        "s3", endpoint_url=os.environ["LAB_BUCKETS"], region_name="us-east-1",
        aws_access_key_id="a", aws_secret_access_key="b",
    )  # fmt: skip
    s3.create_bucket(Bucket="lab")
    (lab / "data").write_text("of the lab")
    with mounting.app.run():
        assert mounting.copy.remote("data") == "of the lab"
        assert (lab / "done").read_text() == "data"
        assert (lab / "done").stat().st_uid == NOBODY, "whose the directory is, not root's"
        with pytest.raises(PermissionDeniedError, match="/etc may not be mounted"):
            mounting.peek.remote()
        with pytest.raises(NotFoundError, match="link"):
            mounting.follow.remote()
        daemon.kill9()
        daemon.start()
        (lab / "more").write_text("later")
        assert mounting.copy.remote("more") == "later"
        assert (lab / "done").read_text() == "data more", "the container went on with its mounts"
    assert s3.get_object(Bucket="lab", Key="data")["Body"].read() == b"of the lab"
    s3.close()
