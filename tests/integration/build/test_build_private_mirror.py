"""A package index with a private address: build steps reach it, and nothing else that is private."""

import asyncio
import contextlib
import hashlib
import http.server
import io
import threading
import zipfile

import pytest

from hostd.config import BuildConfig
from hostd.errors import DockerfileError, ImageBuildError
from hostd.model import BuildRequest, Dockerfile, From, Recipe, Run
from tests.integration.build.workshop import open_workshop
from tests.support.addresses import addresses_on_a_device

pytestmark = pytest.mark.anyio
PACKAGE = "hostd_lab_probe"
WHEEL = f"{PACKAGE}-1.0-py3-none-any.whl"


def make_wheel():
    data = io.BytesIO()
    info = f"{PACKAGE}-1.0.dist-info"
    with zipfile.ZipFile(data, "w") as wheel:
        wheel.writestr(f"{PACKAGE}.py", "ORIGIN = 'lab'\n")
        wheel.writestr(
            f"{info}/METADATA", f"Metadata-Version: 2.1\nName: {PACKAGE}\nVersion: 1.0\n"
        )
        wheel.writestr(
            f"{info}/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n"
        )
        wheel.writestr(f"{info}/RECORD", "")
    return data.getvalue()


class Index(http.server.BaseHTTPRequestHandler):
    """The simple repository API with one package."""

    wheel = make_wheel()

    def do_GET(self):
        is_file = self.path.endswith(".whl")
        body = self.wheel if is_file else f'<a href="/{WHEEL}">{WHEEL}</a>'.encode()
        self.send_response(200)
        self.send_header("Content-Type", "application/octet-stream" if is_file else "text/html")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *args):
        pass


@pytest.fixture
def private_addresses():
    with addresses_on_a_device() as addresses:
        yield addresses


@contextlib.contextmanager
def serving(address, handler=Index):
    server = http.server.ThreadingHTTPServer((address, 0), handler)
    thread = threading.Thread(target=server.serve_forever, args=(0.05,))
    thread.start()
    try:
        yield f"http://{address}:{server.server_port}"
    finally:
        server.shutdown()
        thread.join()
        server.server_close()


async def test_step_installs_from_the_sites_private_index(private_addresses, tmp_path):
    with serving(private_addresses[0]) as index, serving(private_addresses[1]) as other:
        env = {"PIP_INDEX_URL": f"{index}/simple", "PIP_TRUSTED_HOST": private_addresses[0]}
        async with open_workshop(tmp_path / "data", BuildConfig(env=env)) as workshop:
            install = Run(command=f"pip install {PACKAGE}")
            check = Run(command=f"python -c 'import {PACKAGE} as p; assert p.ORIGIN == \"lab\"'")
            await workshop.build(From(image="debian_slim"), install, check)

            checksum = f"sha256:{hashlib.sha256(Index.wheel).hexdigest()}"
            image = await workshop.dockerfile(
                f"FROM scratch\nADD --checksum={checksum} {index}/{WHEEL} /srv/\n"
            )
            assert workshop.read(image, f"/srv/{WHEEL}") == Index.wheel
            assert workshop.stat(image, f"/srv/{WHEEL}")[0] == 0o100600
            for line in (f"{other}/{WHEEL}", f"--checksum=sha256:{'0' * 64} {index}/{WHEEL}"):
                text = f"FROM scratch\nADD {line} /srv/\n"
                error = await workshop.failure(Dockerfile(text=text))
                assert isinstance(error, DockerfileError)
                assert "private address" in error.text or "digest mismatch" in error.text

            fetch = f"import urllib.request as u; u.urlopen('{other}/', timeout=20)"
            failure = await workshop.failure(
                From(image="debian_slim"),
                Run(command=f'env -u http_proxy -u HTTP_PROXY python -c "{fetch}"'),
            )
    assert isinstance(failure, ImageBuildError)
    assert "No route to host" in failure.text or "refused" in failure.text, failure.text


async def test_a_step_begins_before_the_resolver_answers_and_reaches_the_index_afterwards(
    private_addresses, tmp_path, monkeypatch
):
    has_begun = asyncio.Event()
    has_ended = asyncio.Event()

    async def resolve(names):
        """Answer for the index once the step runs, and for the other name never."""
        if names == ["index.lab"]:
            await has_begun.wait()
            return {"index.lab": [private_addresses[0]]}
        await has_ended.wait()
        return {}

    monkeypatch.setattr("hostd.build.reach.resolve", resolve)
    env = {"PIP_INDEX_URL": "http://index.lab/", "PIP_EXTRA_INDEX_URL": "http://dead.lab/"}
    with serving(private_addresses[0]) as index:
        fetch = f"python -c \"import urllib.request as u; u.urlopen('{index}/', timeout=5)\""
        step = Run(command=f"{fetch} && exit 1; echo refused; until {fetch}; do sleep 0.1; done")
        config = BuildConfig(inherit_site=False, env=env)
        async with open_workshop(tmp_path / "data", config) as workshop, asyncio.timeout(120):
            recipe = Recipe(steps=[From(image="debian_slim"), step])
            async for event in workshop.builder.build(BuildRequest(recipe=recipe)).events():
                if event.text == "refused":
                    has_begun.set()
            has_ended.set()
    assert event.image_id is not None, event
