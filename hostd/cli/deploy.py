"""hostctl deploy."""

from __future__ import annotations

import json
import sys
from functools import partial

import click

from hostd.cli.endpoint import addresses
from hostd.cli.group import Command
from hostd.cli.loading import chosen_apps, load
from hostd.cli.progress import progress
from hostd.cli.settings import Settings, environment_option, modal_option
from hostd.errors import InvalidError


@click.command(cls=Command)
@click.option("-m", "--module", "as_module", is_flag=True, help="REF is a module: pkg.mod.")
@click.option("--name", help="Use this name instead of the app's own.")
@modal_option
@partial(environment_option, also=["--env"])
@click.option("--tag", default="", help="A label for this version, which app history shows.")
@click.option(
    "--strategy",
    type=click.Choice(["rolling", "recreate"]),
    default="rolling",
    help="Running inputs finish in the old version (rolling) or restart in the new (recreate).",
)
@click.argument("ref", metavar="FILE[::APP]")
@click.pass_obj
def command(
    settings: Settings,
    ref: str,
    as_module: bool,
    name: str | None,
    environment: str | None,
    tag: str,
    strategy: str,
) -> None:
    """Publish an app, so that its functions stay callable.

    An unchanged version is not published again. hostctl app history lists the versions, and hostctl
    app rollback returns to an earlier one.
    """
    apps = chosen_apps(*load(ref, as_module=as_module))
    if name is not None and len(apps) > 1:
        raise InvalidError(f"{ref} has {len(apps)} apps: --name fits only one")
    for app in apps:
        shown = progress(settings)
        with shown.shown():
            app.deploy(
                name=name,
                environment_name=environment,
                tag=tag,
                strategy="recreate" if strategy == "recreate" else "rolling",
                client=settings.client(),
                observer=shown,
            )
        assert app.deployment is not None
        _print(settings, app.deployment)
        if settings.output == "table":
            for line in addresses(settings, [str(app.app_id)]):
                print(line)


def _print(settings: Settings, deployment: dict[str, object]) -> None:
    app = deployment["app"]
    assert isinstance(app, dict)
    if settings.output in ("json", "jsonl"):
        print(json.dumps(deployment, indent=2 if settings.output == "json" else None))
    elif settings.output == "id":
        print(app["id"])
    elif deployment["is_changed"]:
        print(f"{app['name']} version {deployment['version']} runs as {app['id']}")
    else:
        print(f"{app['name']} is unchanged: version {deployment['version']} runs already")
    names = deployment.get("rolling_out")
    for name in names if isinstance(names, list) and not settings.quiet else ():
        note = f"note: the previous version of {name} answers until the new server is ready"
        print(note, file=sys.stderr)
