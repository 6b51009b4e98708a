"""What is behind ``app.deploy`` and ``App.lookup``."""

from __future__ import annotations

import subprocess
from typing import TYPE_CHECKING

from hostd.errors import InvalidError, NotFoundError
from hostd.sdk.app import App
from hostd.sdk.asking import ask, ask_steps
from hostd.sdk.client import Client
from hostd.sdk.context import environment_of, is_local
from hostd.sdk.deployed import find_deployment
from hostd.sdk.options import check_name, check_owned_name, flag
from hostd.sdk.output import default_observer
from hostd.sdk.session import Session
from hostd.sdk.shared import shared_client
from hostd.sdk.signatures import due_parameter_fields, signatures_of

if TYPE_CHECKING:
    from collections.abc import Mapping
    from typing import Any

    from hostd.sdk.function import Function
    from hostd.sdk.output import Observer
    from hostd.sdk.waiting import Steps

GIT_TIMEOUT_S = 2.0


def deploy(
    app: App,
    *,
    name: str | None,
    environment: str | None,
    tag: str,
    client: Client | None,
    strategy: str,
    observer: Observer | None,
    wait_s: float | None = None,
) -> Steps[dict[str, Any]]:
    """Publish an app; the Deployment record.

    Raises:
        InvalidError: it has no name.
        Error: an image cannot be built, a file cannot be read, the host refuses.
    """
    wanted = name or app.name
    if wanted is None:
        raise InvalidError("a deployed app needs a name", hint='hostd.App("name")')
    if not is_local():
        raise InvalidError("app.deploy was called in a container", hint="deploy from a client")
    own = client or Client.from_env()
    try:
        environment = environment_of(environment)
        session = Session(
            app,
            check_name("app name", wanted),
            own,
            observer or default_observer(),
            environment=environment,
        )
        specs = yield from session.prepare()
        request = {
            "name": wanted,
            "environment": environment,
            "functions": [
                _described(spec, app.registered_functions[str(spec["name"])]) for spec in specs
            ],
            "tag": tag,
            "tags": app.tags,
            "commit_info": commit_info(),
            "strategy": strategy,
            "wait_s": wait_s,
        }
        path = "/api/v1/deployments"
        deployment: dict[str, Any] = yield from ask_steps(own, "POST", path, request)
        return deployment
    finally:
        if client is None:
            own.close()


def look_up(
    name: str, client: Client | None, environment: str | None, *, create_if_missing: bool
) -> App:
    """An App object for a deployed app.

    Raises:
        NotFoundError: there is none, and none was to be made.
    """
    client, environment = client or shared_client(), environment_of(environment)
    app = App(check_owned_name("app name", name).rpartition("/")[2])
    try:
        app.deployment = find_deployment(client, environment, name)
    except NotFoundError:
        if not flag("create_if_missing", create_if_missing) or "/" in name:
            raise
        if not is_local():
            return app  # Code cannot deploy, and sandboxes need no more of an app than its name.
        request = {"name": name, "environment": environment, "functions": []}
        app.deployment = ask(client, "POST", "/api/v1/deployments", request)
    app.client = client
    return app


def ask_about(app: App, client: Client | None, method: str, path: str, body: object = None) -> Any:
    """Ask the host of an app that runs or is deployed; ``path`` is below the app's own.

    Raises:
        InvalidError: it is neither.
    """
    if app.app_id is None:
        raise InvalidError(
            f"app {app.description} neither runs nor was deployed here",
            hint="hostd.App.lookup(name) finds a deployed app; App(tags=...) tags a new one",
        )
    client = client or (app.session.client if app.session else app.client) or shared_client()
    return ask(client, method, f"/api/v1/apps/{app.app_id}{path}", body)


def commit_info() -> str:
    """Branch and commit of the working directory's repository, and whether it was changed."""
    try:
        found = subprocess.run(
            ["git", "status", "--porcelain=v2", "--branch", "--untracked-files=no"],
            capture_output=True,
            text=True,
            timeout=GIT_TIMEOUT_S,
            check=False,
        )
    except (OSError, subprocess.SubprocessError):
        return ""
    facts = dict(
        line[2:].split(" ", 1) for line in found.stdout.splitlines() if line.startswith("# branch.")
    )
    commit = facts.get("branch.oid", "")[:12]
    if found.returncode or not commit or commit.startswith("(initial"):
        return ""
    is_changed = any(not line.startswith("#") for line in found.stdout.splitlines())
    return f"{facts.get('branch.head', '')} {commit}{' with changes' if is_changed else ''}".strip()


def _described(spec: Mapping[str, Any], function: Function[Any, Any, Any]) -> dict[str, Any]:
    """Add to a function's record what its signature says."""
    described = {**spec, "signatures": signatures_of(function)}
    if spec.get("schedule"):
        described["schedule"] = {**spec["schedule"], **due_parameter_fields(function)}
    return described
