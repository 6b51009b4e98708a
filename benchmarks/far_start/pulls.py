"""The floors of a far start: the whole image is pulled over the link, and then the command runs."""

from __future__ import annotations

import contextlib
import json
import shlex
import shutil
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from benchmarks.docker_engine import docker
from benchmarks.far_start.link import Link
from tests.cluster.lab import wait_for
from tests.daemon_process import DaemonProcess, free_port

Pull = Callable[[Sequence[str]], None]
"""Pulls the image, and runs a command in it."""


@contextlib.contextmanager
def _serving(command: Sequence[str], port: int) -> Iterator[None]:
    def listens() -> bool:
        with socket.socket() as client:
            return client.connect_ex(("127.0.0.1", port)) == 0

    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as server:
        try:
            wait_for(f"{command[0]} listens", listens)
            yield
        finally:
            server.kill()


@contextlib.contextmanager
def streamed_layer(root: Path, work: Path, link: Link) -> Iterator[Pull]:
    """Unpack one gzipped layer while it arrives, and use chroot. This has none of Docker's costs."""
    served, target, port = work / "served", work / "pulled", free_port()
    served.mkdir()
    target.mkdir()
    subprocess.run(["tar", "-czf", served / "layer.tgz", "-C", root, "."], check=True)
    url = f"http://{link.way_to(f'127.0.0.1:{port}')}/layer.tgz"

    def pull(command: Sequence[str]) -> None:
        script = (
            f"curl -sf --noproxy '*' {url} | tar -xz && mount -t proc proc proc"
            f" && mount --bind /dev dev && chroot . {shlex.join(command)}"
        )
        subprocess.run(["unshare", "-m", "sh", "-c", script], cwd=target, check=True)

    server = [sys.executable, "-m", "http.server", "-b", "127.0.0.1", "-d", str(served), str(port)]
    with _serving(server, port):
        yield pull
    shutil.rmtree(target)


@contextlib.contextmanager
def docker_pull(daemon: DaemonProcess, image: str, work: Path, link: Link) -> Iterator[Pull | None]:
    """Use Docker and a registry of its own. Yield None where one of them is not installed."""
    if shutil.which("docker-registry") is None:
        yield None
        return
    port = free_port()
    storage = {"filesystem": {"rootdirectory": str(work / "registry")}}
    config = {"version": "0.1", "storage": storage, "http": {"addr": f"127.0.0.1:{port}"}}
    (work / "registry.yml").write_text(json.dumps(config))
    server = ["docker-registry", "serve", str(work / "registry.yml")]
    with docker(daemon, image) as engine, _serving(server, port):
        if engine is None:
            yield None
            return
        near, far = f"127.0.0.1:{port}/peer", f"{link.way_to(f'127.0.0.1:{port}')}/peer"
        engine.call("tag", "peer", near)
        assert engine.call("push", near), "Docker has not pushed the image"
        assert engine.call("image", "prune", "--all", "--force"), "Docker has kept the image"

        def pull(command: Sequence[str]) -> None:
            assert engine.call("pull", far), "Docker has not pulled the image"
            engine.call("tag", far, "peer")
            engine.run(*command)

        yield pull
