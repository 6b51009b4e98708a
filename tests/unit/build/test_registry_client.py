"""Registries that work, and registries that stall, refuse, lie or break off."""

import asyncio
import base64
import gzip
import hashlib
import io
import json
import tarfile
from types import SimpleNamespace

import pytest
from aiohttp import web

from hostd import dockerconfig
from hostd.build import finished_layers, http, oci, pulling, registry_auth
from hostd.build.http import HTTPClient, is_reachable_for_steps
from hostd.build.layers import Layers
from hostd.build.reference import Reference, parse_reference
from hostd.build.registry import Registry, rate_limit_hint
from hostd.build.site import Site
from hostd.clock import SystemClock
from hostd.errors import AuthError, InvalidError, NotFoundError, RegistryError
from hostd.fs import CAS, ImageStore
from hostd.fs.tree import differences
from hostd.model import architectures
from hostd.store import Store

pytestmark = pytest.mark.anyio


def sha256(data):
    return f"sha256:{hashlib.sha256(data).hexdigest()}"


def layer(**files):
    data = io.BytesIO()
    with tarfile.open(fileobj=data, mode="w") as archive:
        for name, content in files.items():
            info = tarfile.TarInfo(name)
            info.size = len(content)
            archive.addfile(info, io.BytesIO(content))
    return gzip.compress(data.getvalue(), mtime=0)


class FakeRegistry:
    """Serves one image; ``faults`` are answers that come first, for blobs.

    It limits the first request for each address, and its tokens expire after a few requests. Like
    NVIDIA's registry, it then names a realm that refuses anonymous clients.
    """

    def __init__(self):
        self.blobs = {}
        self.manifests = {}
        self.faults = []
        self.ranges = []
        self.user = ""
        self.limited = ""
        """Requests whose path has this text get 429."""
        self.tokens = {}
        """How many more requests each is good for."""
        self.asked = []
        self.later_realm = "members"
        self.url = ""
        self.ended = asyncio.Event()

    def add(self, *layers, tag="v1"):
        config = json.dumps({"config": {"Env": ["A=1"]}, "rootfs": {"diff_ids": []}}).encode()
        described = [self._blob(data) for data in layers]
        manifest = {"schemaVersion": 2, "config": self._blob(config), "layers": described}
        data = json.dumps(manifest).encode()
        self.manifests[tag] = self.manifests[sha256(data)] = data
        return manifest

    def _blob(self, data):
        self.blobs[sha256(data)] = data
        return {"mediaType": "x", "digest": sha256(data), "size": len(data)}

    async def handle(self, request):
        await asyncio.sleep(0.002)
        is_first = (request.method, request.path) not in self.asked
        self.asked.append((request.method, request.path))
        if is_first or (self.limited and self.limited in request.path):
            await request.read()
            return web.Response(status=429)
        if request.path in ("/token", "/members"):
            return self._token(request, await request.post())
        if (refusal := self._refusal(request)) is not None:
            await request.read()
            return refusal
        if "/uploads/" in request.path:
            return await self._upload(request)
        kind, name = request.path.split("/")[-2:]
        known = self.manifests if kind == "manifests" else self.blobs
        if name not in known:
            return web.Response(status=404)
        if kind == "blobs" and self.faults:
            return await self.faults.pop(0)(self, request, known[name])
        return await plain(self, request, known[name])

    def _token(self, request, form):
        if request.method == "POST":
            wanted = {"service": "s", "scope": "repository:a:pull", "client_id": "hostd"}
            if dict(form) != {**wanted, "grant_type": "refresh_token", "refresh_token": self.user}:
                return web.json_response({"error": "invalid_grant"}, status=400)
            self.tokens[token := f"t{len(self.tokens)}"] = 3
            return web.json_response({"access_token": token})
        wanted = "Basic " + base64.b64encode(self.user.encode()).decode()
        is_closed = self.user or request.path == "/members"
        if is_closed and request.headers.get("Authorization") != wanted:
            return web.Response(status=401)
        self.tokens[token := f"t{len(self.tokens)}"] = 3
        return web.json_response({"token": token, "expires_in": 600})

    def _refusal(self, request):
        token = request.headers.get("Authorization", "").removeprefix("Bearer ")
        if self.tokens.get(token):
            self.tokens[token] -= 1
            return None
        realm = self.later_realm if token else "token"
        challenge = f'Bearer realm="{self.url}/{realm}",service="s",scope="repository:a:pull"'
        return web.Response(status=401, headers={"WWW-Authenticate": challenge} if realm else {})

    async def _upload(self, request):
        if request.method == "PATCH":
            if self.faults:
                return await self.faults.pop(0)(self, request, b"")
            self.upload = await request.read()
        if request.method == "PUT":
            self.blobs[request.query["digest"]] = self.upload
            return web.Response(status=201)
        return web.Response(status=202, headers={"Location": "/v2/a/blobs/uploads/1"})


async def plain(registry, request, data):
    span = request.headers.get("Range")
    registry.ranges.append(span)
    if span:
        start = int(span.removeprefix("bytes=").rstrip("-"))
        return web.Response(status=206, body=data[start:])
    return web.Response(body=data)


async def dropped(registry, request, data):
    """Half of it, then the connection is gone."""
    response = web.StreamResponse(headers={"Content-Length": str(len(data)), "ETag": '"one"'})
    await response.prepare(request)
    await response.write(data[: len(data) // 2])
    request.transport.abort()
    return response


async def from_another_mirror(registry, request, data):
    response = await plain(registry, request, data)
    response.headers["ETag"] = '"another"'
    return response


async def stalled(registry, request, data):
    await registry.ended.wait()


async def without_ranges(registry, request, data):
    return web.Response(body=data)


def status(code, **headers):
    async def answer(registry, request, data):
        return web.Response(status=code, headers=headers)

    return answer


@pytest.fixture
async def registry(monkeypatch):
    monkeypatch.setattr(http, "FIRST_PAUSE_S", 0.001)
    monkeypatch.setattr(http, "PAUSE_MAX_S", 0.01)
    monkeypatch.setattr(http, "SILENCE_TIMEOUT_S", 0.2)
    fake = FakeRegistry()
    server = web.Server(fake.handle)
    runner = web.ServerRunner(server, shutdown_timeout=0)
    await runner.setup()
    site = web.TCPSite(runner, "127.0.0.1", 0)
    await site.start()
    port = runner.addresses[0][1]
    fake.url = f"http://127.0.0.1:{port}"
    fake.reference = parse_reference(f"127.0.0.1:{port}/a:v1")
    yield fake
    fake.ended.set()
    await runner.cleanup()


@pytest.fixture
async def puller(tmp_path):
    cas = CAS(tmp_path / "cas")
    images = ImageStore(cas, tmp_path / "images")
    store = await Store.open(tmp_path / "state.db", clock=SystemClock())
    made = pulling.Puller(
        cas=cas, layers=Layers(cas=cas, images=images, store=store, clock=SystemClock())
    )
    made.images = images
    yield made
    made.threads.shutdown()
    await store.close()
    cas.close()


async def pull(puller, registry, credentials=None, lines=None):
    found = await puller.describe(registry.reference, Site(), credentials, architectures.own())
    image = await puller.pull(found, Site(), (lines if lines is not None else []).append)
    return puller.images.tree(image), puller.images.manifest(image).config


async def test_layers_lie_on_each_other_and_configuration_comes_along(registry, puller):
    registry.add(layer(a=b"1", b=b"2"), layer(a=b"3", **{".wh.b": b""}))
    tree, config = await pull(puller, registry)
    assert [(path, node.inline) for path, node in tree.walk()] == [(b"/", None), (b"/a", b"3")]
    assert config.env == {"A": "1"}


@pytest.mark.parametrize(
    "faults",
    [
        [dropped],
        [dropped, without_ranges],
        [dropped, from_another_mirror],
        [status(500), status(503)],
        [status(522), dropped, status(520)],
        [status(429, **{"Retry-After": "1"})],
        [stalled],
    ],
)
async def test_faults_are_survived(registry, puller, faults):
    data = b"".join(hashlib.sha256(b"%d" % n).digest() for n in range(20_000))
    registry.add(layer(big=data))
    found = await puller.describe(registry.reference, Site(), None, architectures.own())
    registry.faults = list(faults)
    image = await puller.pull(found, Site(), [].append)
    assert puller.images.cas.read(puller.images.tree(image).lookup(b"/big").digest) == data
    assert registry.faults == []


async def test_broken_download_goes_on_where_it_was(registry, puller):
    data = hashlib.shake_256(b"x").digest(500_000)
    manifest = registry.add(layer(big=data))
    found = await puller.describe(registry.reference, Site(), None, architectures.own())
    registry.faults, registry.ranges = [dropped], []
    await puller.pull(found, Site(), [].append)
    (span,) = registry.ranges
    assert 0 < int(span.removeprefix("bytes=").rstrip("-")) < manifest["layers"][0]["size"]


@pytest.mark.parametrize("part", ["/manifests/", "/blobs/"])
async def test_rate_limit_tells_an_anonymous_user_to_log_in(registry, puller, part):
    registry.add(layer(a=b"1"))
    registry.limited = part
    with pytest.raises(RegistryError, match="429 .too many requests") as limited:
        await puller.describe(registry.reference, Site(), None, architectures.own())
    assert f"docker login {registry.reference.registry}," in limited.value.hint
    hub = rate_limit_hint(parse_reference("python:3.12"), None)
    assert hub.startswith("Docker Hub limits anonymous")
    assert "run docker login," in hub


async def test_rate_limit_of_an_account_does_not_tell_it_to_log_in(registry, puller):
    registry.user, registry.limited = "ada:secret", "/token"
    with pytest.raises(RegistryError) as limited:
        await puller.describe(registry.reference, Site(), ("ada", "secret"), architectures.own())
    assert "your account: try again later" in limited.value.hint
    assert "login" not in limited.value.hint


async def test_registry_that_never_answers_is_given_up(registry, puller, monkeypatch):
    monkeypatch.setattr(http, "OUTAGE_S", 0)
    registry.add(layer(a=b"1"))
    found = await puller.describe(registry.reference, Site(), None, architectures.own())
    registry.faults = [status(500)] * 10
    with pytest.raises(RegistryError, match="it answers 500"):
        await puller.pull(found, Site(), [].append)


@pytest.mark.parametrize("part", ["/blobs/", "/token"])
async def test_a_pull_outlasts_an_outage_and_goes_on_within_its_layer(registry, puller, part):
    registry.add(layer(big=hashlib.shake_256(b"x").digest(500_000)))
    found = await puller.describe(registry.reference, Site(), None, architectures.own())
    lines = []

    async def goes_down(registry, request, data):
        registry.limited, registry.tokens = part, dict.fromkeys(registry.tokens, 0)
        return await dropped(registry, request, data)

    def comes_back_at_last(line):
        lines.append(line)
        if sum("waits for the registry" in each for each in lines) > http.REFUSALS_MAX:
            registry.limited = ""

    registry.faults, registry.ranges = [goes_down], []
    await puller.pull(found, Site(), comes_back_at_last)
    assert len(lines) > http.REFUSALS_MAX
    assert registry.ranges[0].startswith("bytes=")


async def test_a_pull_shows_its_progress_within_a_layer(registry, puller, monkeypatch):
    monkeypatch.setattr("hostd.build.pull_progress.EVERY_S", 0)
    registry.add(layer(big=hashlib.shake_256(b"x").digest(4_000_000)))
    await pull(puller, registry, lines=(lines := []))
    assert any(each.startswith("pulled 2 of 4 MB") for each in lines)


async def test_wrong_bytes_are_refused_and_leave_no_image(registry, puller):
    first, second = layer(a=b"1"), layer(a=b"2")
    registry.add(first)
    registry.blobs[sha256(first)] = second
    with pytest.raises(RegistryError, match="sent something else than sha256:"):
        await pull(puller, registry)
    assert puller.images.list() == []


async def test_endless_blob_is_cut_at_its_size(registry, puller):
    data = layer(a=b"1")
    registry.add(data)
    registry.blobs[sha256(data)] = data + bytes(100_000)
    with pytest.raises((RegistryError, InvalidError)):
        await pull(puller, registry)


async def test_endless_manifest_is_cut(registry, puller):
    registry.manifests["v1"] = bytes(http.BODY_BYTES_MAX + 1)
    with pytest.raises(RegistryError, match="sends over"):
        await pull(puller, registry)


async def cut_off(registry, request, data):
    await request.content.readany()
    request.transport.abort()
    return web.Response()


@pytest.mark.parametrize("fault", [cut_off, stalled, status(500), status(429)])
async def test_upload_that_fails_begins_again(registry, fault):
    async def pieces():
        for number in range(8):
            yield bytes([number]) * 100_000

    data = b"".join([piece async for piece in pieces()])
    registry.faults = [fault]
    async with HTTPClient(Site()) as client:
        stored = await Registry(client, registry.reference, None).put_stream(pieces)
    assert (registry.faults, stored.size) == ([], len(data))
    assert registry.blobs == {sha256(data): data}


async def test_tokens_are_asked_for_with_the_password(registry, puller):
    registry.add(layer(a=b"1"))
    registry.user = "me:secret"
    tree, _ = await pull(puller, registry, ("me", "secret"))
    assert tree.lookup(b"/a").inline == b"1"
    with pytest.raises(AuthError, match="does not let us at a"):
        await pull(puller, registry, ("me", "wrong"))


async def test_an_identity_token_of_docker_login_is_exchanged(registry, puller, tmp_path):
    registry.add(layer(a=b"1"))
    registry.user, registry.later_realm = "refresh", "token"
    name = registry.reference.registry
    entry = {"auth": base64.b64encode(b"0000:").decode(), "identitytoken": "refresh"}
    (tmp_path / "config.json").write_text(json.dumps({"auths": {name: entry}}))
    stored = dockerconfig.credentials(name, {"DOCKER_CONFIG": str(tmp_path)}, "")
    tree, _ = await pull(puller, registry, stored)
    assert tree.lookup(b"/a").inline == b"1"
    with pytest.raises(AuthError, match="does not let us at a"):
        await pull(puller, registry, (stored[0], "expired"))


@pytest.mark.parametrize(
    ("variants", "expected"), [(["v4", "v2", ""], ""), (["v3", "v1"], "v1"), (["v4", "v2"], "v2")]
)
def test_index_gives_the_variant_that_most_processors_run(variants, expected):
    platforms = [oci.Platform("linux", "amd64", each) for each in variants]
    entries = [oci.Descriptor(digest=sha256(b""), size=1, platform=each) for each in platforms]
    assert oci.choose(entries, "x86_64").platform.variant == expected


async def test_index_gives_the_image_of_this_machine(registry):
    manifest = registry.add(layer(a=b"1"))
    own = sha256(registry.manifests["v1"])
    entries = [
        {"digest": sha256(b"?"), "size": 1, "platform": {"os": "linux", "architecture": "s390x"}},
        {"digest": own, "size": 1, "platform": {"os": "linux", "architecture": "amd64"}},
        {"digest": own, "size": 1, "platform": {"os": "linux", "architecture": "arm64"}},
    ]
    registry.manifests["v1"] = json.dumps({"schemaVersion": 2, "manifests": entries}).encode()
    async with HTTPClient(Site()) as client:
        found, digest = await Registry(client, registry.reference, None).image(architectures.own())
    assert (found.config.digest, digest) == (manifest["config"]["digest"], own)


async def test_absent_images_are_named(registry, puller):
    with pytest.raises(NotFoundError, match="/a:v1 is not in the registry"):
        await pull(puller, registry)


async def test_known_lower_layers_are_not_brought_again(registry, puller, monkeypatch):
    monkeypatch.setattr(pulling, "KEPT_BYTES_MIN", 0)
    base = layer(a=b"1")
    registry.add(base, layer(b=b"2"))
    await pull(puller, registry)
    registry.add(base, layer(b=b"3"))
    lines = []
    tree, _ = await pull(puller, registry, lines=lines)
    assert lines[0] == "1 of 2 layers are here"
    assert (tree.lookup(b"/a").inline, tree.lookup(b"/b").inline) == (b"1", b"3")


@pytest.mark.parametrize("later_realm", ["members", "token", ""])
async def test_a_pull_outlasts_its_tokens(registry, puller, later_realm):
    registry.later_realm = later_realm
    registry.add(*(layer(**{f"f{n}": b"1"}) for n in range(12)))
    tree, _ = await pull(puller, registry)
    assert len(tree.root.children) == 12


async def test_a_token_is_renewed_before_it_expires(registry, monkeypatch):
    registry.add(layer(a=b"1"))
    async with HTTPClient(Site()) as client:
        remote, counts = Registry(client, registry.reference, None), []
        for now_s in (0, 400, 590):
            monkeypatch.setattr(registry_auth, "time", SimpleNamespace(monotonic=now_s.__float__))
            await remote.image(architectures.own())
            counts.append(len(registry.tokens))
    assert counts == [1, 1, 2]


@pytest.mark.parametrize("saved_at_once_bytes", [0, 1 << 30])
async def test_a_failed_pull_keeps_its_finished_layers(
    registry, puller, monkeypatch, saved_at_once_bytes
):
    monkeypatch.setattr(pulling, "LAYERS_AT_ONCE", 1)
    monkeypatch.setattr(finished_layers, "SAVED_AT_ONCE_BYTES", saved_at_once_bytes)
    lower = layer(**{"gone": b"1", "d/hidden": b"2", "e/kept": bytes(5_000)})
    upper = layer(**{".wh.gone": b"", "d/.wh..wh..opq": b"", "d/new": b"3", "e/more": b"4"})
    registry.add(lower, upper, last := layer(z=b"5"))
    del registry.blobs[sha256(last)]
    with pytest.raises(RegistryError, match="404"):
        await pull(puller, registry)
    registry.add(lower, upper, last)
    del registry.blobs[sha256(lower)], registry.blobs[sha256(upper)]
    puller.images._trees.clear()  # As after a restart, they come from the disk.
    resumed, _ = await pull(puller, registry)
    registry.add(layer(), lower, upper, last)
    lines = []
    at_once, _ = await pull(puller, registry, lines=lines)
    assert "here" not in "".join(lines)
    assert differences(resumed, at_once) == []


async def test_a_cancelled_pull_keeps_a_layer_that_has_overtaken_another(registry, puller):
    registry.add(slow := layer(a=b"1"), fast := layer(a=b"2"))
    found, arrived = (
        await puller.describe(registry.reference, Site(), None, architectures.own()),
        asyncio.Event(),
    )

    async def only_fast(registry, request, data):
        return await (stalled if data == slow else plain)(registry, request, data)

    registry.faults = [only_fast] * 20
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(http, "SILENCE_TIMEOUT_S", 60)
        patch.setattr(pulling, "SAVE_WHEN_CANCELLED_S", 60)
        async with asyncio.TaskGroup() as tasks:
            first = tasks.create_task(puller.pull(found, Site(), lambda _: arrived.set()))
            await arrived.wait()
            first.cancel()
    registry.faults = []
    del registry.blobs[sha256(fast)]
    tree, _ = await pull(puller, registry)
    assert tree.lookup(b"/a").inline == b"2"


# --- references -----------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("r.lab/a/b:1", Reference(registry="r.lab", path="a/b", tag="1")),
        ("localhost/a", Reference(registry="localhost", path="a", is_plain=True)),
        ("[::1]:5000/a", Reference(registry="[::1]:5000", path="a", is_plain=True)),
        (
            f"r.lab:5000/a:1@sha256:{'0' * 64}",
            Reference(registry="r.lab:5000", path="a", tag="1", digest=f"sha256:{'0' * 64}"),
        ),
        (
            "python:3",
            Reference(
                registry="m.lab", path="hub/python", tag="3", official_path="hub/library/python"
            ),
        ),
        ("far.example/a/b", Reference(registry="c.lab", path="far/a/b", alias="far.example")),
        ("gpu1:5000/a", Reference(registry="gpu1:5000", path="a", is_plain=True)),
    ],
)
def test_references(text, expected):
    places = {"far.example": "c.lab/far", "gpu1:5000": "http://gpu1:5000"}
    assert parse_reference(text, default="m.lab/hub", places=places) == expected


def test_default_registry_may_have_no_tls():
    assert parse_reference("a", default="http://m.lab:5000").base_url == "http://m.lab:5000/v2/a"


@pytest.mark.parametrize("text", ["", "A", "r.lab/", "r.lab/a:", "a@sha256:1", "r.lab/../x", "a b"])
def test_texts_that_are_no_references(text):
    with pytest.raises(InvalidError, match="is no reference"):
        parse_reference(text, default="m.lab")


def test_downloads_reach_what_steps_reach():
    site = Site(opened=("10.0.0.5",))
    addresses = ["198.51.100.1", "10.0.0.5", "10.0.0.6", "169.254.169.254", "127.0.0.1", "::1", "x"]
    reached = [address for address in addresses if is_reachable_for_steps(address, site)]
    assert reached == ["198.51.100.1", "10.0.0.5"]
