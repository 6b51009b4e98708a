"""What Modal's client has and hostd ignores or refuses, each with the sentence that a user gets.

``tests/modal_surface.py`` holds these tables against the real client, and makes the table of
docs/reference/modal.md from them. A name is ``Class.member``, ``submodule.name`` or
``submodule.*``; keywords follow in parentheses. This module is loaded when a program meets one.
"""

from __future__ import annotations

import os
import sys

from hostd.errors import InvalidError
from hostd.sdk.context import is_local

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Collection, Iterator
    from typing import Any, NoReturn

NO_DOCKER = (
    "Docker and Compose cannot run in a sandbox, because it is no virtual machine, and its root may"
    " not mount file systems or make namespaces"
)
IGNORED = {
    "it has no meaning on hosts of your own": """
        App.function(routing_region,proxy,i6pn,experimental_options)
        App.cls(routing_region,proxy,i6pn,experimental_options)
        App.server(routing_region,proxy,i6pn,experimental_options)
        Function.with_options(routing_region) Cls.with_options(routing_region)
        Sandbox.create(proxy,experimental_options) Image.run_function(cloud,region)
        Image.publish(experimental_options) Proxy.from_name(client)""",
    "containers start as soon as they are needed": """
        App.server(scaleup_window) Server.update_autoscaler(scaleup_window)""",
    "scaling down and rolling deployments wait for all requests": "App.server(exit_grace_period)",
    "a build step may use the whole host": "Image.run_function(cpu,memory)",
    "the step always gets the function's source": "Image.run_function(include_source)",
    "an image gets the architecture of the hosts that can take its work": """
        Image.debian_slim(platform) Image.micromamba(platform) Image.from_registry(platform)
        Image.from_dockerfile(platform) Image.from_scratch(platform)""",
    "a registry's credentials go into `secret=`, and those of commands into `run_commands`": """
        Image.from_registry(secrets)""",
    "images belong to no environment": """
        Image.from_name(environment_name) Image.publish(environment_name)""",
    "an object keeps the client that made it or uses it": """
        *.hydrate(client) Sandbox.set_tags(client) Image.from_name(client) Image.from_id(client)
        Secret.from_dotenv(client) forward(client)""",
    "volumes have one format": """
        Volume.from_name(version,create_options) Volume.ephemeral(version,create_options)
        VolumeManager.create(version,experimental_options)""",
    "exceptions are returned as they were raised": """
        Function.map(wrap_returned_exceptions) Function.starmap(wrap_returned_exceptions)""",
    "Poetry's current installer is used": "Image.poetry_install_from_file(old_installer)",
    "it returns when the volumes are reloaded": "Sandbox.reload_volumes(timeout)",
    "a run has one version, and its output is shown": "run_app(deployment_strategy,stream_output)",
    "`labels=` chooses hosts that are linked by NVLink": "experimental.clustered(fabric_size)",
    "no progress is reported": "Volume.read_file_into_fileobj(progress_cb)",
}
REFUSED = {
    "`hosts=` and `labels=` say where it runs, and it waits in the queue like all work": """
        experimental.localized partial_function.localized experimental.ClusterReservation
        experimental.ClusterReservationTask experimental.list_cluster_reservations""",
    "Modal has no other way either: every rank gets the input": "experimental.clustered(broadcast)",
    "requests with the same `Modal-Session-Id` header reach the same container without it": """
        sessioned Server.sessions types.ServerSessionCredentials""",
    "Modal has removed it too; use `fastapi_endpoint`": "web_endpoint",
    "functions have no terminal; `hostctl shell FILE::FUNCTION` opens one in their environment": """
        interact App.run(interactive) ContainerProcess.attach runner.interactive_shell""",
    "use `hosts=` or `labels=` of the function": "SchedulerPlacement scheduler_placement.*",
    "a cluster has no workspace or bill; see `hostctl user`, `token`, `usage` and `events`": """
        Workspace workspace.* billing.* types.AuditEvent types.BillingReportItem
        types.EnvironmentBillingSummary types.MemberTokenInfo types.ProxyTokenInfo
        types.ServiceUserInfo types.TokenData types.WorkspaceBillingSummary
        types.WorkspaceMemberInfo types.WorkspaceSettings""",
    "`hostctl environment` manages environments": "Environment environments.*",
    "`hostctl login` chooses the cluster; `Client.from_env()` is its client": """
        Client.from_credentials Client.from_access_token Client.from_oauth_credentials
        Client.anonymous Client.verify config.config_set_active_profile token_flow.*""",
    "`hostctl app show`, `function show`, `sandbox show`, `top` and the web UI tell this": """
        App.info App.stats App.sandboxes Function.info Function.stats Function.metrics Server.info
        Server.stats Server.metrics Sandbox.events Sandbox.status app.AppSandboxesManager
        LocalEntrypoint.info experimental.get_app_lifecycle experimental.AppLifecycle
        types.AppInfo types.AppLifecycle types.AppState types.AppStats types.CloudBucketMountInfo
        types.FunctionInfo types.FunctionStats types.MetricDefinition types.MetricSeries
        types.MetricsSchema types.ObjectMetrics types.SandboxExecEvent types.SandboxGroupStats
        types.SandboxHTTPEvent types.SandboxState types.SandboxStats types.SandboxStatus
        types.SandboxTCPEvent types.SandboxTerminationReason types.ServerContainerInfo
        types.ServerInfo types.ServerStats types.StatsPercentile types.StatsPercentileDistribution
        types.TimeSeriesPoint types.VolumeMountInfo""",
    "`hostctl open` leads to the web UI": """
        Dict.get_dashboard_url Queue.get_dashboard_url Secret.get_dashboard_url
        Volume.get_dashboard_url Proxy.get_dashboard_url SandboxSnapshot.get_dashboard_url
        Cluster.get_dashboard_url""",
    "a proxy is only a name here": "Proxy.client Proxy.hydrate Proxy.object_id",
    "`from_id` finds a sandbox that has ended": "Sandbox.from_name(include_terminated)",
    "a deployment takes effect at once": "deploy_app(staged)",
    "use `from_name`": "Function.from_id Server.from_id",
    "use `update_autoscaler`; `target_concurrency` is set by `@app.server`": """
        Server.autoscaler Server.update_autoscaler(target_concurrency)
        server.ServerAutoscalerManager types.ServerAutoscalerSettings""",
    "containers get HTTP/1.1": "App.server(h2_enabled)",
    "arguments and results are pickled; `hostctl call` and the API call a function with JSON": """
        App.function(allow_pickle) App.cls(allow_pickle)""",
    "use `from_registry`, after `docker login` or with `REGISTRY_USERNAME` and `REGISTRY_PASSWORD`"
    " in its `secret=`": """
        Image.from_aws_ecr Image.from_gcp_artifact_registry
        Image.from_dockerfile(registry_secret)""",
    "give them to `run_commands`; a Dockerfile takes `build_args=`": """
        Image.from_dockerfile(secrets,env,gpu) Image.dockerfile_commands(secrets,env,gpu)""",
    "`hostctl image` deletes images, and `hostctl logs` shows a build": """
        Image.objects Image.logs image.ImageManager experimental.image_delete""",
    "use `block_network`, `outbound_cidr_allowlist` and `outbound_domain_allowlist`": """
        OutboundPolicy OutboundRoute experimental.OutboundPolicy types.OutboundHeaderReplacement
        Sandbox.create(outbound_policy) Sandbox.set_outbound_policy""",
    '`sandbox.exec("stat", path)` tells this': """
        FileInfo.owner FileInfo.group FileInfo.symlink_target""",
    "tunnels are at the address of their host": "Sandbox.create(custom_domain)",
    f"`isolation=` chooses between gVisor and runc. {NO_DOCKER}": "Sandbox.create(runtime)",
    "use `pty=True`": "Sandbox.create(pty_info) Sandbox.exec(pty_info)",
    "snapshots are not encrypted": """
        Sandbox.mount_image(encryption_key) Sandbox.snapshot_directory(encryption_key)""",
    "a sandbox is one container; `exec` gives its processes, and their `stdout` the output": """
        Sandbox.processes Sandbox.logs sandbox.ProcessManager sandbox.SidecarContainer
        sandbox.SidecarManager""",
    "`@concurrent` and `single_use_containers` say how many inputs a container takes": """
        experimental.get_local_input_concurrency experimental.set_local_input_concurrency""",
    "cancel a call or stop its container to try that": "exception.simulate_preemption",
    "`modal serve` does that": "serving.* runner.serve_update",
    "it is a part of the inner workings of Modal's client": """
        mount.* object.* parallel_map.* running_app.* runner.DeployResult app.check_sequence
        cloud_bucket_mount.cloud_bucket_mounts_to_proto cls.is_parameter retries.RetryManager
        partial_function.PartialFunction types.VolumeCreateOptions Queue.validate_partition_key
        volume.AbstractVolumeUploadContextManager volume.VolumeUploadContextManager2
        VolumeUploadContextManager.resolve Client.get_input_plane_metadata Client.get_stub
        Client.stub Client.is_closed""",
}
RENAMED = {
    "from_id": {"dict_id": "object_id", "queue_id": "object_id", "volume_id": "object_id"},
    "env": {"vars": "variables"},
    "from_file": {"file_path": "path"},
    "tail": {"entries": "n"},
    **{
        name: {"remote_path": "path"}
        for name in (
            *("copy_from_local", "copy_to_local", "list_files", "make_directory"),
            *("read_bytes", "read_text", "remove", "stat", "watch"),
        )
    },
}
"""By method: Modal's names of its parameters, and ours."""
HARMLESS = {"broadcast": True, "allow_pickle": True, "include_source": True, "stream_output": True}
"""The value of a keyword that asks for nothing, where that is not an empty or false one."""
_FORMER = {
    "keep_warm": "min_containers=",
    "concurrency_limit": "max_containers=",
    "container_idle_timeout": "scaledown_window=",
    "allow_concurrent_inputs": "@concurrent(max_inputs=…) below it",
    "mounts": "image.add_local_dir(…)",
    "secret": "secrets=[…]",
    "num_gpus": 'gpu="any:2"',
    "gpus": 'gpu=, such as gpu="any" or gpu="H100:2"',
}
"""Keywords of older clients and of other systems, and what to write."""
_PACKAGE = os.path.abspath(os.path.join(__file__, "..", "..", "..")) + os.sep


class UnknownKeywordError(InvalidError, TypeError):
    """A call was given a keyword that it does not have."""

    def __str__(self) -> str:
        return f"{self.text} ({self.hint})"


def entries(table: dict[str, str]) -> Iterator[tuple[str, str, str]]:
    """Each name of a table, with one of its keywords or none, and its sentence."""
    for sentence, names in table.items():
        for word in names.split():
            name, _, keywords = word.rstrip(")").partition("(")
            for keyword in keywords.split(","):
                yield name, keyword, sentence


def _sentence(table: dict[str, str], name: str, keyword: str = "") -> str | None:
    """A keyword is found by its method alone: base classes have other names than Modal's."""
    method = name.rpartition(".")[2]
    for known, its_keyword, sentence in entries(table):
        is_meant = known.rpartition(".")[2] == method if keyword else known == name
        if is_meant and its_keyword == keyword:
            return sentence
    return None


def warn(text: str) -> None:
    """Warn at the line of the user's program; not again in its containers."""
    if not is_local():
        return
    import warnings

    frame, level = sys._getframe(), 1
    while frame.f_back is not None and frame.f_code.co_filename.startswith(_PACKAGE):
        frame, level = frame.f_back, level + 1
    warnings.warn(text, stacklevel=level)


def ignore(name: str, **given: object) -> None:
    """Warn of those of these keywords of a call that ask for something."""
    for keyword, value in given.items():
        if not _asks_nothing(keyword, value):
            warn(f"{name}: {keyword} is ignored: {_sentence(IGNORED, name, keyword)}")


def refusal(name: str, keyword: str = "") -> InvalidError:
    """The error for a name, or for a keyword of it."""
    sentence = _sentence(REFUSED, name, keyword) or _sentence(REFUSED, f"{name.split('.')[0]}.*")
    what = f"{name}: {keyword}=" if keyword else name
    return InvalidError(
        f"{what} is not supported: {sentence}", hint="docs/reference/modal.md lists all"
    )


def _asks_nothing(keyword: str, value: object) -> bool:
    return value is None or (value == HARMLESS[keyword] if keyword in HARMLESS else not value)


def settled(name: str, known: Collection[str], given: dict[str, Any]) -> dict[str, Any]:
    """The keywords of a call without those that it does not have.

    Raises:
        InvalidError: one is refused, or nobody's.
    """
    kept, renamed = {}, RENAMED.get(name.rpartition(".")[2], {})
    for keyword, value in given.items():
        if keyword in known or renamed.get(keyword) in known:
            kept[keyword if keyword in known else renamed[keyword]] = value
        elif _sentence(IGNORED, name, keyword):
            if keyword == "experimental_options" and name.endswith("Sandbox.create"):
                _refuse_docker(value)
            ignore(name, **{keyword: value})
        elif _sentence(REFUSED, name, keyword):
            if not _asks_nothing(keyword, value):
                raise refusal(name, keyword)
        else:
            raise unknown_keyword(name, keyword, known)
    return kept


def _refuse_docker(options: object) -> None:
    """Fail at once, since a harness would wait for Docker and then count a failed trial."""
    for option in ("enable_docker", "enable_docker_in_gvisor"):
        if isinstance(options, dict) and options.get(option):
            raise InvalidError(
                f"Sandbox.create: {option} is not supported: {NO_DOCKER}",
                hint="run the services as processes of one sandbox",
            )


def unknown_keyword(name: str, keyword: str, known: Collection[str]) -> InvalidError:
    """The error for a keyword that a call does not have, with the nearest that it has."""
    import difflib

    public = [each for each in known if each[:1].isalpha() and each not in ("self", "return")]
    near = [f"{each}=" for each in difflib.get_close_matches(keyword, public, n=1)]
    if keyword in _FORMER and "gpu" in public:
        near = [_FORMER[keyword]]
    hint = f"did you mean {near[0]}?" if near else f"it takes {', '.join(public) or 'none'}"
    return UnknownKeywordError(f"{name} has no keyword {keyword:.80}", hint=hint)


class _Absent(type):
    """Of a name that can be imported and stand in annotations, and refuses every use."""

    def __call__(cls, *_: object, **__: object) -> NoReturn:
        raise refusal(cls.__qualname__)

    def __getattr__(cls, name: str) -> NoReturn:
        if name.startswith("_"):
            raise AttributeError(name)
        raise refusal(cls.__qualname__)


def absent_class(submodule: str, name: str) -> type | None:
    """What stands for a refused name of a module; None if it is none."""
    whole = f"{submodule}.{name}".lstrip(".")
    is_refused = _sentence(REFUSED, whole) or _sentence(REFUSED, f"{submodule}.*")
    return _Absent(name, (), {"__qualname__": whole}) if is_refused and name[0] != "_" else None


def absent_names(submodule: str) -> list[str]:
    """The refused names of a module."""
    parts = [name.rpartition(".") for name, keyword, _ in entries(REFUSED) if not keyword]
    return [name for place, _, name in parts if place == submodule and name != "*"]
