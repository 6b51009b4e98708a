"""hostctl fetch, from a hub on this machine into a real volume."""

import hashlib
import os
import subprocess
import sys
from types import SimpleNamespace

import pytest
from aiohttp import web

import hostd
from hostd.cli.group import run_command_line

COMMIT = "ab" * 20
WEIGHTS = b"w" * 5_000
SNAPSHOT = f"models--lab--tiny/snapshots/{COMMIT}"


def described(name, content):
    entry = {"type": "file", "path": name, "size": len(content), "oid": "0" * 40}
    large = {"oid": hashlib.sha256(content).hexdigest(), "size": len(content), "pointerSize": 130}
    return {**entry, "lfs": large} if len(content) > 1000 else entry


def page(request, files):
    entries = [{"type": "directory", "path": "a b", "oid": "0" * 40}]
    entries += [described(*item) for item in files.items()]
    at = int(request.query.get("cursor", 0))
    link = {"Link": f'<{request.url.update_query(cursor=at + 1)}>; rel="next"'}
    return web.json_response(entries[at : at + 1], headers=link if entries[at + 1 :] else {})


async def content(request, state, name):
    state.sent.append((name, request.headers.get("Authorization")))
    state.ranges.append(request.headers.get("Range"))
    data, start = state.served.get(name, state.files[name]), request.http_range.start or 0
    if state.faults:
        return await state.faults.pop(0)(request, data)
    told = {"Content-Range": f"bytes {start}-{len(data) - 1}/{len(data)}"} if start else {}
    return web.Response(status=206 if start else 200, body=data[start:], headers=told)


@pytest.fixture
def hub(host, monkeypatch, tmp_path):
    """It wants a token, lists one entry a page, and redirects to a second port for the content.

    Its summary names only the first file, as that of a large repository is cut short.
    """
    files = {"config.json": b"{}", "a b/weights": WEIGHTS}
    state = SimpleNamespace(files=files, served={}, sent=[], ranges=[], faults=[], has_tree=True)
    state.summary = [{"rfilename": "config.json"}]

    async def answer(request):
        name = request.path.partition(f"/resolve/{COMMIT}/")[2]
        if request.url.port == ports[1]:
            return await content(request, state, name)
        is_allowed = request.headers.get("Authorization") == "Bearer private"
        if not is_allowed or "/lab/tiny/" not in request.path:
            return web.Response(status=401)
        if name:
            location = str(request.url.with_port(ports[1]))
            return web.Response(status=302, headers={"Location": location})
        if "/tree/" in request.path:
            return page(request, files) if state.has_tree else web.Response(status=404)
        return web.json_response({"id": "lab/tiny", "sha": COMMIT, "siblings": state.summary})

    async def start():
        runner = web.ServerRunner(web.Server(answer))
        await runner.setup()
        for _ in range(2):
            await web.TCPSite(runner, "127.0.0.1", 0).start()
        return runner

    runner = host.do(start())
    ports = [port for _, port in runner.addresses]
    for name in [name for name in os.environ if name.startswith("HF_")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("HF_ENDPOINT", f"http://127.0.0.1:{ports[0]}")
    monkeypatch.setenv("HF_HOME", str(tmp_path))
    monkeypatch.setenv("HF_TOKEN", "private")
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    monkeypatch.setenv("no_proxy", "*")
    yield state
    host.do(runner.cleanup())
    hostd.Volume.objects.delete("model-cache", allow_missing=True)


def fetch(*args):
    """In a process of its own: huggingface_hub reads its settings once."""
    command = [sys.executable, "-m", "hostd.cli", "fetch", *args]
    return subprocess.run(command, capture_output=True, text=True, timeout=100, check=False)


def succeed(*args):
    done = fetch(*args)
    assert done.returncode == 0, done.stderr


def cached():
    volume = hostd.Volume.model_cache()
    paths = [entry.path for entry in volume.iterdir("/") if entry.type == "file"]
    return {path: b"".join(volume.read_file(path)) for path in paths}


def test_each_file_is_downloaded_once_and_only_the_hub_gets_the_token(hub):
    succeed("hf:lab/tiny", "--exclude", "*.json")
    succeed("hf:lab/tiny")
    assert hub.sent == [("a b/weights", None), ("config.json", None)]
    assert cached() == {
        "models--lab--tiny/refs/main": COMMIT.encode(),
        f"{SNAPSHOT}/config.json": b"{}",
        f"{SNAPSHOT}/a b/weights": WEIGHTS,
    }


def test_token_of_a_login_opens_a_data_set(hub, monkeypatch, tmp_path):
    monkeypatch.delenv("HF_TOKEN")
    assert "hf auth login or HF_TOKEN" in fetch("hf:datasets/lab/tiny").stderr
    (tmp_path / "token").write_text("private")
    succeed("hf:datasets/lab/tiny@refs/pr/1", "--include", "*.json")
    assert cached() == {
        "datasets--lab--tiny/refs/refs/pr/1": COMMIT.encode(),
        f"datasets--lab--tiny/snapshots/{COMMIT}/config.json": b"{}",
    }


def test_next_run_goes_on_in_the_middle_of_a_file(hub, tmp_path):
    weights = hub.files["a b/weights"] = os.urandom(12 << 20)

    async def broken_off(request, data):
        response = web.StreamResponse(headers={"Content-Length": str(len(data))})
        await response.prepare(request)
        await response.write(data[: 11 << 20])
        request.transport.close()
        return response

    async def refused(request, data):
        return web.Response(status=500)

    hub.faults = [broken_off, refused]
    assert fetch("hf:lab/tiny", "--exclude", "*.json").returncode != 0
    hub.faults.clear()
    succeed("hf:lab/tiny", "--exclude", "*.json")
    assert hub.ranges[0] is None
    assert hub.ranges[-1] is not None
    assert cached()[f"{SNAPSHOT}/a b/weights"] == weights
    assert list(tmp_path.glob("hostd-fetch-*/*")) == []


def test_a_damaged_file_is_not_kept_and_no_ref_is_written(hub, tmp_path):
    hub.served["a b/weights"] = WEIGHTS.upper()
    assert "arrived damaged" in fetch("hf:lab/tiny").stderr
    assert list(cached()) == [f"{SNAPSHOT}/config.json"]
    assert list(tmp_path.glob("hostd-fetch-*/*")) == []


def test_mirror_without_listings_serves_only_a_repository_whose_summary_is_whole(hub):
    hub.has_tree = False
    succeed("hf:lab/tiny")
    assert cached()[f"{SNAPSHOT}/config.json"] == b"{}"
    hub.summary *= 1_001
    assert "status 404" in fetch("hf:lab/tiny").stderr


def test_file_outside_its_repository_is_refused(hub):
    hub.files["../../other"] = b"x"
    assert "lists the file '../../other'" in fetch("hf:lab/tiny").stderr
    assert hub.sent == []


@pytest.mark.parametrize("source", ["lab/tiny", "hf:lab/tiny@../x"])
def test_a_wrong_name_gets_a_hint(hub, capfd, source):
    assert run_command_line(["fetch", source]) != 0
    assert "hf:ORG" in capfd.readouterr().err
