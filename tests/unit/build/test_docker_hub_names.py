"""Docker Hub: which names mean it, and where its login is found. No registry is asked."""

import base64
import json
import os

import pytest

from hostd.build.pulling import credentials_for
from hostd.build.reference import parse_reference
from hostd.errors import InvalidError
from hostd.sdk.registries import references_of, registry_auth

API = "https://registry-1.docker.io/v2"
LOGIN = "https://index.docker.io/v1/"


@pytest.mark.parametrize(
    ("text", "url"),
    [
        ("python:3.12", f"{API}/library/python"),
        ("library/python", f"{API}/library/python"),
        ("nvidia/cuda:12.4.1-base-ubuntu22.04", f"{API}/nvidia/cuda"),
        ("docker.io/python", f"{API}/library/python"),
        ("index.docker.io/python", f"{API}/library/python"),
        ("registry-1.docker.io/nvidia/cuda", f"{API}/nvidia/cuda"),
        (f"python@sha256:{'0' * 64}", f"{API}/library/python"),
        ("example.com:5000", f"{API}/library/example.com"),
        ("Lab/tool", "https://Lab/v2/tool"),
        ("ghcr.io/tool", "https://ghcr.io/v2/tool"),
    ],
)
def test_names_are_normalised_as_docker_does(text, url):
    assert parse_reference(text).base_url == url


@pytest.mark.parametrize("text", ["Python", "nvidia/CUDA", "a" * 64, "docker.io/"])
def test_what_docker_refuses_is_refused(text):
    with pytest.raises(InvalidError, match="is no reference"):
        parse_reference(text)


def test_sites_settings_lead_elsewhere():
    places = {"docker.io": "cache.lab/hub"}
    for text in ("python", "docker.io/python", "index.docker.io/library/python"):
        found = parse_reference(text, places=places)
        assert found.base_url == "https://cache.lab/v2/hub/library/python"
    assert parse_reference("python", default="m.lab").base_url == "https://m.lab/v2/python"
    assert parse_reference("docker.io/python", default="m.lab").base_url == f"{API}/library/python"
    assert parse_reference("python", default="docker.io").base_url == f"{API}/library/python"


@pytest.fixture
def docker_config(tmp_path, monkeypatch):
    """Writes Docker's configuration; the credential helper ``lab`` knows Docker Hub alone."""
    helper = tmp_path / "docker-credential-lab"
    answer = json.dumps({"Username": "me", "Secret": "pw"})
    helper.write_text(f"#!/bin/sh\n[ \"$(cat)\" = {LOGIN} ] && echo '{answer}'\n")
    helper.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    return lambda config: (tmp_path / "config.json").write_text(json.dumps(config))


ENTRY = {"auth": base64.b64encode(b"me:pw").decode()}


@pytest.mark.anyio
@pytest.mark.parametrize(
    "config",
    [
        {"auths": {LOGIN: ENTRY}},
        {"auths": {"docker.io": ENTRY}},
        {"credsStore": "lab"},
        {"credsStore": "absent", "credHelpers": {LOGIN: "lab"}},
        {"credHelpers": {"docker.io": "lab"}},
    ],
)
async def test_login_is_found_by_client_and_host_and_is_for_the_hub_alone(docker_config, config):
    docker_config(config)
    names = ("python:3.12", "index.docker.io/me/private")
    assert [await credentials_for(parse_reference(n), {}) for n in names] == [("me", "pw")] * 2
    given = [registry_auth([name]) for name in names]
    assert registry_auth(["debian_slim", "scratch", "ghcr.io/me/tool"]) == {}
    docker_config({})
    for name, auth in zip(names, given, strict=True):
        assert await credentials_for(parse_reference(name), auth) == ("me", "pw")
    assert await credentials_for(parse_reference("python", default="m.lab"), given[0]) is None


def test_images_of_a_dockerfile_are_found_behind_its_arguments():
    text = (
        'ARG FROM_WHERE="ghcr.io"\nARG V=1\nFROM ${FROM_WHERE}/a:$V AS Build\n'
        "FROM build\nRUN --mount=from=b/c,target=/x true\nCOPY --from=build /a /b\n"
    )
    step = {"op": "dockerfile", "text": text, "build_args": {"V": "2"}}
    assert references_of([step]) == ["ghcr.io/a:2", "b/c"]
