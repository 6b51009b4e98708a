"""hostctl fetch, from a hub on this machine into a real volume."""

import hashlib
from types import SimpleNamespace

import pytest
from aiohttp import web

import hostd
from hostd.cli.group import run_command_line

COMMIT = "ab" * 20
WEIGHTS = b"w" * 5_000
SNAPSHOT = f"models--lab--tiny/snapshots/{COMMIT}"


@pytest.fixture
def hub(host, monkeypatch):
    """It wants a token, and redirects to a second port for the content."""
    state = SimpleNamespace(files={"config.json": b"{}", "a b/weights": WEIGHTS}, sent=[])
    large = {"size": len(WEIGHTS), "lfs": {"sha256": hashlib.sha256(WEIGHTS).hexdigest()}}
    siblings = [{"rfilename": "config.json"}, {"rfilename": "a b/weights", **large}]

    async def answer(request):
        name, token = request.path.partition(f"{COMMIT}/")[2], request.headers.get("Authorization")
        if request.url.port == ports[1]:
            state.sent.append((name, token))
            return web.Response(body=state.files[name])
        if token != "Bearer private" or "/lab/tiny/" not in request.path:
            return web.Response(status=401)
        if name:
            return web.Response(
                status=302, headers={"Location": str(request.url.with_port(ports[1]))}
            )
        return web.json_response({"sha": COMMIT, "siblings": siblings})

    async def start():
        runner = web.ServerRunner(web.Server(answer))
        await runner.setup()
        for _ in range(2):
            await web.TCPSite(runner, "127.0.0.1", 0).start()
        return runner

    runner = host.do(start())
    ports = [port for _, port in runner.addresses]
    monkeypatch.setenv("HF_ENDPOINT", f"http://127.0.0.1:{ports[0]}")
    monkeypatch.setenv("HF_TOKEN", "private")
    monkeypatch.setenv("no_proxy", "*")
    yield state
    host.do(runner.cleanup())
    hostd.Volume.objects.delete("model-cache", allow_missing=True)


def cached():
    volume = hostd.Volume.model_cache()
    paths = [entry.path for entry in volume.iterdir("/") if entry.type == "file"]
    return {path: b"".join(volume.read_file(path)) for path in paths}


def test_each_file_is_downloaded_once_and_only_the_hub_gets_the_token(hub):
    assert run_command_line(["fetch", "hf:lab/tiny", "--exclude", "*.json"]) == 0
    assert run_command_line(["fetch", "hf:lab/tiny"]) == 0
    assert hub.sent == [("a b/weights", None), ("config.json", None)]
    assert cached() == {
        "models--lab--tiny/refs/main": COMMIT.encode(),
        f"{SNAPSHOT}/config.json": b"{}",
        f"{SNAPSHOT}/a b/weights": WEIGHTS,
    }


def test_a_damaged_file_is_not_kept_and_no_ref_is_written(hub):
    hub.files["a b/weights"] = WEIGHTS.upper()
    assert run_command_line(["fetch", "hf:lab/tiny"]) != 0
    assert list(cached()) == [f"{SNAPSHOT}/config.json"]


@pytest.mark.parametrize(
    ("source", "hint"),
    [("lab/tiny", "hf:ORG"), ("hf:lab/tiny@../x", "hf:ORG"), ("hf:a/b", "HF_TOKEN")],
)
def test_a_wrong_name_gets_a_hint(hub, capfd, source, hint):
    assert run_command_line(["fetch", source]) != 0
    assert hint in capfd.readouterr().err
