"""Containers: OCI bundles, control groups, seccomp, the network, output, clean-up.

``Runtime`` makes containers from a ``ContainerSpec``. See DESIGN.md.
"""

from hostd.runtime.container import Container
from hostd.runtime.exec_process import ExecProcess
from hostd.runtime.runtime import Runtime, RuntimeStatistics
from hostd.runtime.spec import (
    BindMount,
    ContainerExit,
    ContainerSpec,
    OutputSink,
    TmpfsMount,
    Usage,
)
from hostd.runtime.streams import Streams

__all__ = [
    "BindMount",
    "Container",
    "ContainerExit",
    "ContainerSpec",
    "ExecProcess",
    "OutputSink",
    "Runtime",
    "RuntimeStatistics",
    "Streams",
    "TmpfsMount",
    "Usage",
]
