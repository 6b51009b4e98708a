"""The functions of ``modal.experimental`` and ``modal.runner``, in terms of the SDK."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Literal, NamedTuple

from hostd.sdk import clusters, context
from hostd.sdk.app import App
from hostd.sdk.arguments import with_modal_keywords
from hostd.sdk.context import environment_of
from hostd.sdk.twin import Both, also_in_loops

if TYPE_CHECKING:
    from collections.abc import Callable

    from hostd.sdk.client import Client
    from hostd.sdk.session import AppRun


class ClusterInfo(NamedTuple):
    """The containers of a clustered call, by rank."""

    rank: int
    cluster_id: str
    container_ips: list[str]
    container_ipv4_ips: list[str]
    fabric_ids: list[str]


class AppInfo(NamedTuple):
    """A deployed app."""

    app_id: str
    name: str
    containers: int


def clustered(
    size: int, broadcast: bool = True, rdma: bool = False, fabric_size: int | None = None
) -> Callable[[Any], Any]:
    """``hostd.clustered``."""
    from hostd.sdk.modal_names.differences import ignore, refusal

    if not broadcast:
        raise refusal("experimental.clustered", "broadcast")
    ignore("experimental.clustered", fabric_size=fabric_size)
    return clusters.clustered(size=size, rdma=rdma)


def get_cluster_info() -> ClusterInfo:
    """Where this container stands in its cluster."""
    own = clusters.Cluster.from_context()
    addresses = own.container_ips(), own.container_ips("ipv4")
    return ClusterInfo(own.container_rank(), own.object_id, *addresses, [])


def get_fabric_peers() -> list[int]:
    """The ranks whose GPUs share memory with this one's across hosts: itself."""
    return [clusters.Cluster.from_context().container_rank()]


@Both
def stop_fetching_inputs() -> None:
    """Have this container replaced after the inputs that it runs."""
    context.stop_fetching_inputs()


@Both
def list_deployed_apps(environment_name: str = "", client: Client | None = None) -> list[AppInfo]:
    """The apps that are deployed in an environment."""
    from hostd.sdk.client import Client

    wanted = ("deployed", "running", environment_of(environment_name))
    return [
        AppInfo(app["id"], app["name"], sum(each["containers"] for each in app["functions"]))
        for app in (client or Client.shared()).request("GET", "/api/v1/apps")["items"]
        if (app["kind"], app["state"], app["environment"]) == wanted
    ]


@Both
def stop_app(
    name: str, *, environment_name: str | None = None, client: Client | None = None
) -> None:
    """Stop a deployed app."""
    App.lookup(name, environment_name=environment_name, client=client).stop()


@Both
def get_app_objects(
    app_name: str, *, environment_name: str | None = None, client: Client | None = None
) -> dict[str, Any]:
    """The functions and classes of a deployed app, by name."""
    from hostd.sdk.cls import Cls
    from hostd.sdk.function import Function

    app = App.lookup(app_name, environment_name=environment_name, client=client)
    return {
        each["name"]: (Cls if each["methods"] else Function).from_name(
            app_name, each["name"], environment_name=environment_name, client=client
        )
        for each in (app.deployment["app"]["functions"] if app.deployment else ())
    }


@Both
@with_modal_keywords
def deploy_app(
    app: App,
    name: str | None = None,
    environment_name: str | None = None,
    tag: str = "",
    deployment_strategy: Literal["rolling", "recreate"] = "rolling",
    client: Client | None = None,
) -> App:
    """``app.deploy``."""
    return app.deploy(
        name=name,
        environment_name=environment_name,
        tag=tag,
        strategy=deployment_strategy,
        client=client,
    )


@also_in_loops
@with_modal_keywords
def run_app(
    app: App,
    *,
    name: str | None = None,
    client: Client | None = None,
    detach: bool = False,
    environment_name: str | None = None,
    interactive: bool = False,
) -> AppRun:
    """``app.run``."""
    return app.run(
        name=name,
        client=client,
        detach=detach,
        environment_name=environment_name,
        interactive=interactive,
    )
