"""A script runs a job and uses a volume with nothing but the served OpenAPI document's routes."""

import hashlib
import json
import re

import pytest

from hostd.api.route import V1
from hostd.api.server import ROUTES
from hostd.ids import new_id


class Script:
    """Sends requests, and fails for an operation that the daemon's document does not list."""

    def __init__(self, client):
        self._client = client
        document = client.request("GET", f"{V1}/openapi.json")
        self.operations = {
            f"{method.upper()} {path}"
            for path, methods in document["paths"].items()
            for method in methods
        }

    def _fill(self, operation, values):
        method, path = operation.split()
        assert f"{method} {V1}{path.partition('?')[0]}" in self.operations
        remaining = iter(values)
        return method, V1 + re.sub(r"\{\w+\}", lambda _: next(remaining), path)

    def ask(self, operation, *values, **body):
        return self._client.request(*self._fill(operation, values), body or None)

    def read(self, operation, *values):
        return b"".join(self._client.chunks(*self._fill(operation, values)))

    def send_file(self, path, content):
        """Upload content, and return the record that names it in a request."""
        digest = f"sha256:{hashlib.sha256(content).hexdigest()}"
        if self.ask("POST /blobs/missing", digests=[digest])["missing"]:
            method, target = self._fill("PUT /blobs/{digest}", [digest])
            self._client.upload(target, iter([content]), len(content), method=method)
        return {"path": path, "digest": digest, "size_bytes": len(content)}


@pytest.fixture(scope="module")
def script(daemon):
    return Script(daemon.client())


def test_the_served_document_lists_exactly_the_public_routes(script):
    assert script.operations == {f"{each.method} {each.path}" for each in ROUTES if each.public}


def test_a_script_submits_follows_and_fetches_a_job_that_uses_a_volume(daemon, script):
    daemon.hostctl("-q", "submit", "--no-files", "--wait", "true", check=True)  # Builds an image.
    image = script.ask("GET /images")["items"][0]["id"]
    name = new_id("fc")  # The data directory outlasts this test, so the name must be new.
    volume = script.ask("POST /objects", kind="volume", name=name, create="new")["id"]
    script.ask("POST /volumes/{id}/upload", volume, files=[script.send_file("/in", b"words")])
    code = script.send_file("/work/run.sh", b"echo began; tr a-z A-Z </data/in | tee a >/data/b")

    job = script.ask(
        "POST /jobs",
        name="by-script",
        image_id=image,
        source=[code],
        directory="/work",
        command=["sh", "run.sh"],
        mounts=[{"kind": "volume", "volume_id": volume, "path": "/data"}],
        cpu=0.1,
    )["id"]
    lines = script.read("GET /logs/{id}?follow=1", job).splitlines()

    assert "began" in [json.loads(line)["text"].strip() for line in lines]
    assert script.ask("GET /jobs/{id}?wait_s=55", job)["state"] == "succeeded"
    assert [each["path"] for each in script.ask("GET /jobs/{id}/files", job)["items"]] == ["a"]
    assert script.read("GET /jobs/{id}/files/content?path=a", job) == b"WORDS"
    assert script.read("GET /volumes/{id}/content?path=b", volume) == b"WORDS"
    script.ask("DELETE /objects/{id}", volume)
