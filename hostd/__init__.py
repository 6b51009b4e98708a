"""hostd: a self-hosted serverless cloud for small labs.

The names of the SDK load on first use: ``import hostd`` alone costs a fraction of a millisecond, in
the daemon and in containers alike.
"""

from __future__ import annotations

TYPE_CHECKING = False
if TYPE_CHECKING:
    from hostd import exception as exception
    from hostd.sdk.app import App as App
    from hostd.sdk.buckets import CloudBucketMount as CloudBucketMount
    from hostd.sdk.cls import Cls as Cls
    from hostd.sdk.clusters import Cluster as Cluster
    from hostd.sdk.clusters import clustered as clustered
    from hostd.sdk.context import current_function_call_id as current_function_call_id
    from hostd.sdk.context import current_input_id as current_input_id
    from hostd.sdk.context import is_local as is_local
    from hostd.sdk.context import stop_fetching_inputs as stop_fetching_inputs
    from hostd.sdk.dicts import Dict as Dict
    from hostd.sdk.dockerignore import FilePatternMatcher as FilePatternMatcher
    from hostd.sdk.entrypoint import LocalEntrypoint as LocalEntrypoint
    from hostd.sdk.executor import Executor as Executor
    from hostd.sdk.forwarding import forward as forward
    from hostd.sdk.function import Function as Function
    from hostd.sdk.function_call import FunctionCall as FunctionCall
    from hostd.sdk.image import Image as Image
    from hostd.sdk.joblib_backend import register_joblib as register_joblib
    from hostd.sdk.jobs import Job as Job
    from hostd.sdk.marks import batched as batched
    from hostd.sdk.marks import concurrent as concurrent
    from hostd.sdk.marks import enter as enter
    from hostd.sdk.marks import exit as exit
    from hostd.sdk.marks import method as method
    from hostd.sdk.marks import parameter as parameter
    from hostd.sdk.notebooks.magic import load_ipython_extension as load_ipython_extension
    from hostd.sdk.output import enable_output as enable_output
    from hostd.sdk.probes import Probe as Probe
    from hostd.sdk.proxy import Proxy as Proxy
    from hostd.sdk.queues import Queue as Queue
    from hostd.sdk.retries import Retries as Retries
    from hostd.sdk.sandbox import Sandbox as Sandbox
    from hostd.sdk.sandbox_network import Tunnel as Tunnel
    from hostd.sdk.sandbox_process import StreamType as StreamType
    from hostd.sdk.sandbox_snapshot import SandboxSnapshot as SandboxSnapshot
    from hostd.sdk.schedules import Cron as Cron
    from hostd.sdk.schedules import Period as Period
    from hostd.sdk.secrets import Secret as Secret
    from hostd.sdk.server import Server as Server
    from hostd.sdk.volumes import HostDirectory as HostDirectory
    from hostd.sdk.volumes import HostPath as HostPath
    from hostd.sdk.volumes import Volume as Volume
    from hostd.sdk.web import asgi_app as asgi_app
    from hostd.sdk.web import fastapi_endpoint as fastapi_endpoint
    from hostd.sdk.web import web_server as web_server
    from hostd.sdk.web import wsgi_app as wsgi_app

__version__ = "0.8.0"

_HOMES = {
    "App": "hostd.sdk.app",
    "CloudBucketMount": "hostd.sdk.buckets",
    "Cluster": "hostd.sdk.clusters",
    "clustered": "hostd.sdk.clusters",
    "Dict": "hostd.sdk.dicts",
    "FilePatternMatcher": "hostd.sdk.dockerignore",
    "Cron": "hostd.sdk.schedules",
    "Period": "hostd.sdk.schedules",
    "Executor": "hostd.sdk.executor",
    "Function": "hostd.sdk.function",
    "FunctionCall": "hostd.sdk.function_call",
    "Image": "hostd.sdk.image",
    "Job": "hostd.sdk.jobs",
    "LocalEntrypoint": "hostd.sdk.entrypoint",
    "Probe": "hostd.sdk.probes",
    "Proxy": "hostd.sdk.proxy",
    "Queue": "hostd.sdk.queues",
    "Retries": "hostd.sdk.retries",
    "HostDirectory": "hostd.sdk.volumes",
    "HostPath": "hostd.sdk.volumes",
    "Secret": "hostd.sdk.secrets",
    "Server": "hostd.sdk.server",
    "Sandbox": "hostd.sdk.sandbox",
    "SandboxSnapshot": "hostd.sdk.sandbox_snapshot",
    "StreamType": "hostd.sdk.sandbox_process",
    "Tunnel": "hostd.sdk.sandbox_network",
    "Volume": "hostd.sdk.volumes",
    "current_function_call_id": "hostd.sdk.context",
    "current_input_id": "hostd.sdk.context",
    "stop_fetching_inputs": "hostd.sdk.context",
    "Cls": "hostd.sdk.cls",
    "batched": "hostd.sdk.marks",
    "concurrent": "hostd.sdk.marks",
    "enter": "hostd.sdk.marks",
    "exit": "hostd.sdk.marks",
    "method": "hostd.sdk.marks",
    "parameter": "hostd.sdk.marks",
    "enable_output": "hostd.sdk.output",
    "forward": "hostd.sdk.forwarding",
    "is_local": "hostd.sdk.context",
    "load_ipython_extension": "hostd.sdk.notebooks.magic",
    "register_joblib": "hostd.sdk.joblib_backend",
    "asgi_app": "hostd.sdk.web",
    "fastapi_endpoint": "hostd.sdk.web",
    "web_server": "hostd.sdk.web",
    "wsgi_app": "hostd.sdk.web",
}
_LATER = ["interact"]

if not TYPE_CHECKING:

    def __getattr__(name: str) -> object:
        """Load a name of the SDK, or its module of exceptions, on first use."""
        if name == "exception":
            value = __import__("hostd.exception", None, None, ["Error"])
        elif name in _HOMES:
            value = getattr(__import__(_HOMES[name], None, None, [name]), name)
        else:
            later = " yet: this version does not support it" if name in _LATER else ""
            raise AttributeError(f"module 'hostd' has no attribute {name!r}{later}")
        globals()[name] = value
        return value

    def __dir__() -> list[str]:
        """What completion offers, the names that are not loaded yet included."""
        return sorted({*globals(), *_HOMES, "exception"})
