"""Directories of the host and buckets in real containers."""

import os
import pwd

import jwt
import pytest
from moto.sts.models import sts_backends

import hostd
from hostd.errors import NotFoundError, PermissionDeniedError
from tests.daemon_process import DaemonProcess, shared_data_dir
from tests.fakes.s3 import empty_s3

ISSUER = "https://lab.example.org/hostd"
ROLE = "arn:aws:iam::123456789012:role/lab"
NOBODY = pwd.getpwnam("nobody").pw_uid


@pytest.fixture
def s3():
    with empty_s3() as address:
        yield address


@pytest.fixture
def lab(s3, tmp_path, monkeypatch):
    """What the administrator and a cloud offer."""
    monkeypatch.setenv("LAB_BUCKETS", s3)
    directory = tmp_path / "lab"
    directory.mkdir()
    (directory / "link").symlink_to("/etc")
    monkeypatch.setenv("LAB_DIRECTORY", str(directory))
    os.chown(directory, NOBODY, NOBODY)
    settings = {
        "runtime.host_directories": f"/nowhere:ro,{directory}:owner=nobody",
        "api.oidc_issuer": ISSUER,
    }
    with DaemonProcess(shared_data_dir(), **settings) as daemon:
        monkeypatch.setenv("HOSTD_SOCKET", str(daemon.socket))
        yield directory, daemon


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


def test_an_environment_assumes_a_role_with_a_token_that_anybody_can_check(lab):
    import boto3

    url, ask = os.environ["LAB_BUCKETS"], lab[1].client().request
    s3 = boto3.client(
        "s3", "us-east-1", endpoint_url=url, aws_access_key_id="a", aws_secret_access_key="b"
    )
    s3.create_bucket(Bucket="private")
    s3.put_object(Bucket="private", Key="data", Body=b"for the role")
    s3.close()
    with hostd.Sandbox.create(
        volumes={
            "/role": hostd.CloudBucketMount("private", url, oidc_auth_role_arn=ROLE),
            "/anybody": hostd.CloudBucketMount("private", url),
        },
        include_oidc_identity_token=True,
    ) as sandbox:
        assert sandbox.exec("cat", "/role/data").stdout.read() == "for the role"
        assert sandbox.exec("cat", "/anybody/data").wait() != 0
        token = sandbox.exec("printenv", "HOSTD_IDENTITY_TOKEN").stdout.read().strip()
    assert [role.role_arn for role in sts_backends["123456789012"]["aws"].assumed_roles] == [ROLE]
    keys_url = ask("GET", "/.well-known/openid-configuration")["jwks_uri"]
    keys = jwt.PyJWKSet.from_dict(ask("GET", keys_url.removeprefix(ISSUER)))
    key = keys[jwt.get_unverified_header(token)["kid"]]
    claims = jwt.decode(token, key, ["ES256"], audience="hostd", issuer=ISSUER)
    assert claims["sub"] == "environment:main:user:root"
