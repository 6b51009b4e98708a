"""hostctl deploy."""

from __future__ import annotations

import json
from functools import partial
from typing import TYPE_CHECKING, cast

import click

from hostd.cli.amounts import Duration
from hostd.cli.endpoint import addresses
from hostd.cli.group import Command
from hostd.cli.loading import chosen_apps, load
from hostd.cli.progress import progress
from hostd.cli.rollout import report_rollout, wait_for_rollout
from hostd.cli.settings import Settings, environment_option, modal_option
from hostd.errors import InvalidError

if TYPE_CHECKING:
    from hostd.sdk.api.replies import Deployment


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
    help="Running calls finish in the old version (rolling) or restart in the new (recreate).",
)
@click.option(
    "--wait",
    "wait_s",
    type=Duration(),
    help="How long to wait for the version to start. With 0 it is published without a test.",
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
    wait_s: float | None,
) -> None:
    """Publish an app, so that its functions stay callable.

    Each changed scheduled function and endpoint is first started once, without being called. If one
    cannot start, the command fails and the previous version stays. An unchanged version is not
    published again. hostctl app history lists the versions, and hostctl app rollback returns to an
    earlier one.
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
                wait=wait_s,
                observer=shown,
            )
        assert app.deployment is not None
        deployment = wait_for_rollout(settings, cast("Deployment", app.deployment), wait_s)
        _print(settings, deployment)
        if settings.output == "table":
            for line in addresses(settings, [str(app.app_id)]):
                print(line)
        report_rollout(settings, deployment)


def _print(settings: Settings, deployment: Deployment) -> None:
    app = deployment["app"]
    if settings.output in ("json", "jsonl"):
        print(json.dumps(deployment, indent=2 if settings.output == "json" else None))
    elif settings.output == "id":
        print(app["id"])
    elif deployment["failed_starts"]:
        print(f"{app['name']} version {deployment['version']} is published as {app['id']}")
    elif deployment["is_changed"]:
        print(f"{app['name']} version {deployment['version']} runs as {app['id']}")
    else:
        print(f"{app['name']} is unchanged: version {deployment['version']} runs already")
