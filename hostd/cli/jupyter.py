"""hostctl jupyter: JupyterLab in a sandbox."""

from __future__ import annotations

import contextlib
import sys
from typing import TYPE_CHECKING, Any

import click

from hostd.cli.amounts import Duration, Size
from hostd.cli.group import Command
from hostd.cli.output import print_record
from hostd.cli.ports.port_forward import LOOPBACK
from hostd.cli.settings import Settings, environment_option, is_terminal
from hostd.cli.units import duration
from hostd.errors import AlreadyExistsError, InvalidError, SandboxTerminatedError
from hostd.shared.units import HOUR, MIB

if TYPE_CHECKING:
    from hostd.sdk.image import Image
    from hostd.sdk.sandbox import Sandbox

APP = "jupyter"
VOLUME = "notebooks"
PORT = 8888
NOTEBOOKS = "/notebooks"
START_S = 120
LIFE_H_MAX = 7 * 24


@click.command(cls=Command)
@click.argument("volume", required=False)
@click.option(
    "--image", help="The id or name of an image to add JupyterLab to (default: Debian with Python)."
)
@click.option("--cpu", type=float, help="Cores it may use.")
@click.option("--memory", type=Size(MIB), help="Memory it may use: 16G; MiB without a unit.")
@click.option(
    "--gpus",
    "--gpu",
    metavar="N|TYPE[:N]",
    help="Request whole GPUs by number, type or both: 2, A100, H100:2.",
)
@click.option(
    "--gpu-memory",
    metavar="SIZE",
    help="Share a GPU with other work, and request this much of its memory, such as 10G.",
)
@click.option(
    "--idle",
    type=Duration(HOUR, least=0.01, most=LIFE_H_MAX),
    default=1.0,
    help="Stop after being unused for this long (default: 1h). A number alone is hours.",
)
@click.option(
    "--time", metavar="TIME", help="The time limit, such as 8h or 02:00:00 (default: 24h)."
)
@click.option(
    "--hours",
    type=Duration(HOUR, least=0.01, most=LIFE_H_MAX),
    help="The same as --time, but a number alone is hours.",
)
@click.option("--print", "only_print", is_flag=True, help="Print the address, start no browser.")
@environment_option
@click.pass_obj
def command(settings: Settings, /, volume: str | None, only_print: bool, **options: Any) -> None:
    """Open your own JupyterLab in a sandbox. Its notebooks are in VOLUME and stay when it ends.

    VOLUME is notebooks, or notebooks-YOU if a colleague has that name. The address is on this
    machine, and a background process forwards it to the sandbox until the sandbox ends. If
    JupyterLab is already running, its address is printed again.
    """
    import hashlib

    from hostd.cli.ports.lasting_forward import lasting_port
    from hostd.sdk.submission import job_options

    time_text, hours = options.pop("time"), options.pop("hours")
    if time_text is not None and hours is not None:
        raise InvalidError("--time and --hours say the same", hint="give only one of them")
    options["timeout"] = job_options.time_limit_s(time_text) if hours is None else hours * HOUR
    options["gpu"] = job_options.gpus(options.pop("gpus"))
    user = settings.request("GET", "/api/v1/session")["name"]
    volume = volume or _own_volume(settings, user)
    sandbox = _own_sandbox(settings, user, volume, options)
    token = sandbox.exec("printenv", "JUPYTER_TOKEN").stdout.read().strip()
    port = lasting_port(sandbox.object_id, PORT)
    _wait_until_it_answers(sandbox, port)
    # Browsers send a name's cookies to all of its ports, so they get a name that nobody else knows.
    # Other programs may be unable to resolve that one.
    name = f"jupyter.{hashlib.sha256(token.encode()).hexdigest()[:16]}.localhost"
    url, browser_url = (f"http://{each}:{port}/lab?token={token}" for each in (LOOPBACK, name))
    lines = [
        ("open", browser_url),
        ("notebooks", f"in volume {volume}"),
        ("ends", f"after {duration(options['idle'] * 3.6e9)} without use"),
        ("end it", f"hostctl sandbox stop {sandbox.object_id}"),
    ]
    print_record(settings, {"id": sandbox.object_id, "url": url, "browser_url": browser_url}, lines)
    if not only_print and settings.output == "table" and is_terminal(sys.stdout):
        from hostd.cli.browser import open_privately

        drawback = "Other servers on this machine that you visit then get JupyterLab's cookie."
        open_privately(browser_url, url, drawback).join()


def _personal(name: str, user: str) -> str:
    """Return the name that a user's volume or sandbox has when the plain one is a colleague's."""
    import hashlib
    import re

    if re.fullmatch(r"[A-Za-z0-9_.-]{1,64}", f"{name}-{user}"):
        return f"{name}-{user}"
    return f"{name[:48]}-{hashlib.sha256(f'{name} {user}'.encode()).hexdigest()[:12]}"


def _listed(settings: Settings, query: str) -> dict[str, dict[str, Any]]:
    """Return the volumes or sandboxes of this environment by their names."""
    from hostd.sdk.context import environment_of

    found = settings.request("GET", f"/api/v1/{query}&environment={environment_of(None)}")
    return {each["name"]: each for each in found["items"]}


def _own_volume(settings: Settings, user: str) -> str:
    volumes, personal = _listed(settings, "objects?kind=volume"), _personal(VOLUME, user)
    owner = volumes.get(VOLUME, {}).get("owner", "")
    return VOLUME if owner == user or not (owner or personal in volumes) else personal


def _own_sandbox(settings: Settings, user: str, volume: str, options: dict[str, Any]) -> Sandbox:
    """Return the user's JupyterLab for a volume, after starting it if necessary."""
    from hostd.sdk.sandbox import Sandbox

    running, personal = _listed(settings, f"sandboxes?app={APP}"), _personal(volume, user)
    for name in (personal, volume):
        if name in running and running[name]["owner"] in (user, ""):
            return Sandbox.from_id(running[name]["id"], client=settings.client())
    if volume not in running:
        with contextlib.suppress(AlreadyExistsError):  # A colleague was faster.
            return _started(settings, volume, name=volume, **options)
    return _started(settings, volume, name=personal, **options)


def _started(
    settings: Settings,
    volume: str,
    *,
    name: str,
    image: str | None,
    environment: str | None,
    idle: float,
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
        name=name,
        image=_image(settings, image, limits["gpu"]),
        env={"JUPYTER_TOKEN": secrets.token_urlsafe(24)},
        volumes={NOTEBOOKS: kept},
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


def _image(settings: Settings, ref: str | None, gpu: str | None) -> Image:
    from hostd.cli.build import build_image
    from hostd.cli.progress import progress
    from hostd.sdk.image import Image
    from hostd.sdk.options import gpu_wishes
    from hostd.sdk.tools import install_command
    from hostd.sdk.work_needs import WorkNeeds

    base = Image.debian_slim() if ref is None else Image.from_name(ref)
    shown, work = progress(settings), WorkNeeds("sandbox", {"gpu": gpu_wishes("--gpus", gpu or [])})
    with shown.shown():
        built = build_image(
            settings, shown, base.run_commands(install_command("jupyter")), work=work
        )
    return Image.from_id(built)


def _wait_until_it_answers(sandbox: Sandbox, port: int) -> None:
    """Ask the server until it is there.

    Raises:
        SandboxTerminatedError: it ended instead, or took too long.
    """
    import http.client
    import time

    give_up = time.monotonic() + START_S
    while True:
        server = http.client.HTTPConnection(LOOPBACK, port, timeout=5)
        try:
            server.request("GET", "/api")
            server.getresponse().read()
        except (OSError, http.client.HTTPException) as error:
            if sandbox.poll() is None and time.monotonic() < give_up:
                time.sleep(0.2)
                continue
            said = "" if sandbox.poll() is None else sandbox.stderr.read()[-2_000:]
            raise SandboxTerminatedError(
                f"JupyterLab does not answer in {sandbox.object_id}: {said or error}",
                hint="hostctl sandbox list shows what runs",
            ) from None
        else:
            return
        finally:
            server.close()
