"""hostctl jupyter: JupyterLab in a sandbox."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Any

import click

from hostd.cli.amounts import Duration, Size
from hostd.cli.group import Command
from hostd.cli.output import print_record
from hostd.cli.settings import Settings, environment_option, is_terminal
from hostd.cli.units import duration
from hostd.errors import NotFoundError, SandboxTerminatedError
from hostd.units import HOUR, MIB

if TYPE_CHECKING:
    from hostd.sdk.image import Image
    from hostd.sdk.sandbox import Sandbox
    from hostd.sdk.sandbox_network import Tunnel

APP = "jupyter"
PORT = 8888
NOTEBOOKS = "/notebooks"
START_S = 120
LIFE_H_MAX = 7 * 24


@click.command(cls=Command)
@click.argument("volume", default="notebooks")
@click.option("--image", help="Id or name of an image; JupyterLab is added (Debian with Python).")
@click.option("--cpu", type=float, help="Cores it may use.")
@click.option("--memory", type=Size(MIB), help="Memory it may use: 16G; MiB without a unit.")
@click.option("--gpu", metavar="KIND[:COUNT]", help="GPUs of its own: any, H100:2.")
@click.option("--gpu-memory", metavar="SIZE", help="Share a GPU, and take so much of it: 10G.")
@click.option(
    "--idle",
    type=Duration(HOUR, least=0.01, most=LIFE_H_MAX),
    default=1.0,
    help="End after so long without use (1h); hours without a unit.",
)
@click.option(
    "--hours",
    type=Duration(HOUR, least=0.01, most=LIFE_H_MAX),
    default=24.0,
    help="End after so long in any case (24h); hours without a unit.",
)
@click.option("--print", "only_print", is_flag=True, help="Print the address, start no browser.")
@environment_option
@click.pass_obj
def command(settings: Settings, /, volume: str, only_print: bool, **options: Any) -> None:
    """Open JupyterLab in a sandbox. Its notebooks are in VOLUME and stay when it ends.

    Where it runs already, its address is told again.
    """
    from hostd.sdk.sandbox import Sandbox

    try:
        sandbox = Sandbox.from_name(APP, volume, client=settings.client())
    except NotFoundError:
        sandbox = _started(settings, volume, **options)
    token = sandbox.exec("printenv", "JUPYTER_TOKEN").stdout.read().strip()
    tunnel = sandbox.tunnels()[PORT]
    _wait_until_it_answers(sandbox, tunnel)
    url = f"{tunnel.url}/lab?token={token}"
    lines = [
        ("open", url),
        ("ends", f"after {duration(options['idle'] * 3.6e9)} without use"),
        ("end it", f"hostctl sandbox stop {sandbox.object_id}"),
    ]
    print_record(settings, {"id": sandbox.object_id, "url": url}, lines)
    if not only_print and settings.output == "table" and is_terminal(sys.stdout):
        import webbrowser

        webbrowser.open(url)


def _started(
    settings: Settings,
    volume: str,
    *,
    image: str | None,
    environment: str | None,
    idle: float,
    hours: float,
    **limits: Any,
) -> Sandbox:
    import secrets

    from hostd.sdk.sandbox import Sandbox
    from hostd.sdk.volumes import Volume

    client = settings.client()
    kept = Volume.from_name(
        volume, environment_name=environment, create_if_missing=True, client=client
    )
    return Sandbox.create(
        *_server(idle * 3600),
        app=APP,
        name=volume,
        image=_image(settings, image),
        env={"JUPYTER_TOKEN": secrets.token_urlsafe(24)},
        timeout=hours * 3600,
        volumes={NOTEBOOKS: kept},
        unencrypted_ports=[PORT],
        client=client,
        **limits,
    )


def _server(idle_s: float) -> list[str]:
    """The command: it ends itself when no kernel runs and nobody asks for anything.

    Kernels that compute, or whose notebook is open in a browser, are not idle.
    """
    return [
        "jupyter",
        "lab",
        "--allow-root",
        "--no-browser",
        "--ip=0.0.0.0",
        f"--port={PORT}",
        f"--ServerApp.root_dir={NOTEBOOKS}",
        f"--ServerApp.shutdown_no_activity_timeout={idle_s:.0f}",
        f"--MappingKernelManager.cull_idle_timeout={idle_s:.0f}",
        "--MappingKernelManager.cull_interval=60",
    ]


def _image(settings: Settings, ref: str | None) -> Image:
    from hostd.cli.build import build_image
    from hostd.cli.progress import progress
    from hostd.sdk.image import Image

    base = Image.debian_slim() if ref is None else Image.from_name(ref)
    shown = progress(settings)
    with shown.shown():
        built = build_image(settings, shown, base.pip_install("jupyterlab"))
    return Image.from_id(built)


def _wait_until_it_answers(sandbox: Sandbox, tunnel: Tunnel) -> None:
    """Ask the server until it is there.

    Raises:
        SandboxTerminatedError: it ended instead, or took too long.
    """
    import http.client
    import time

    give_up = time.monotonic() + START_S
    while True:
        server = http.client.HTTPConnection(*tunnel.tcp_socket, timeout=5)
        try:
            server.request("GET", "/api")
            server.getresponse().read()
        except (OSError, http.client.HTTPException) as error:
            if sandbox.poll() is None and time.monotonic() < give_up:
                time.sleep(0.2)
                continue
            said = "" if sandbox.poll() is None else sandbox.stderr.read()[-2_000:]
            raise SandboxTerminatedError(
                f"JupyterLab does not answer at {tunnel.url}: {said or error}",
                hint="is the address reached from here? hostctl sandbox list shows what runs",
            ) from None
        else:
            return
        finally:
            server.close()
