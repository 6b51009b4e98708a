"""What a template is made from: a function, or the script of a job (``jobs/warm``)."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

from hostd.agent.functions.function_spec import setup_of
from hostd.agent.functions.template_files import Stamp
from hostd.agent.functions.workshop import Workshop
from hostd.errors import ContainerStartError
from hostd.ids import ContainerId, ImageId
from hostd.model import FunctionDefinition
from hostd.runtime.adoption import KeptContainer
from hostd.runtime.allocation import Setup
from hostd.runtime.attachments import Attached
from hostd.runtime.spec import ContainerSpec

if TYPE_CHECKING:
    from hostd.fs import RootFS

WITHOUT_THREADS = {"TOKENIZERS_PARALLELISM": "off"}
"""For a function's template alone: the pool of Hugging Face's tokenizers cannot be ended."""


class UnfitError(ContainerStartError):
    """This container cannot be a copy, while the template stays good for others."""


class Blueprint(ABC):
    """Each container that wants to be a copy brings one. A template keeps that of the first."""

    key: object
    """Containers with equal keys share a template."""
    setup: Setup
    """Of the template."""
    has_gpu: bool
    gpu_refusal: str
    """The reason that is given for a template that has looked for a GPU."""
    load_timeout_s: float
    disk_mib = 0
    """What the template may write; 0: no limit."""
    objection = ""
    """Why this container cannot be a copy, if that is known beforehand."""
    arguments: Sequence[str] = ()
    """For the program of the copy."""

    @abstractmethod
    def template_spec(
        self, sponsor: ContainerId, root: Path, attached: Attached, io: Path
    ) -> ContainerSpec:
        """Return the container that loads, whose runner connects to a socket in ``io``. Blocks."""

    @abstractmethod
    async def request(self) -> Sequence[bytes]:
        """Return the fields of the LOAD frame."""

    @abstractmethod
    def setup_of_copy(self, written: ImageId) -> Setup:
        """Return what a copy is made of, given the layer that its template has written."""

    @abstractmethod
    def ordinary_start(self, reason: str) -> str:
        """Return the line for the log of a container that is not forked."""

    def keeps_line(self, stream: str, text: bytes) -> bool:
        """Offer a line of the loading template. False: it goes to a container that waits."""
        return False

    def take_report(
        self, report: bytes, opened: Mapping[str, Stamp], spec: ContainerSpec
    ) -> Mapping[str, Stamp]:
        """Return the paths in mounts whose change outdates the loaded template. Blocks.

        Args:
            report: what its runner has said.
            opened: what the kernel has seen it read.

        Raises:
            ContainerStartError: it must make no copies.
        """
        return opened

    def on_waiting(self) -> None:  # noqa: B027 - optional
        """The container has to wait for its template."""

    async def check_copy(  # noqa: B027 - optional
        self, loaded: Blueprint, root: RootFS, attached: Attached
    ) -> None:
        """Raise UnfitError if the container would not have loaded what the template has."""

    def on_forked(  # noqa: B027 - optional
        self, loaded: Blueprint, keepsake: Callable[[], KeptContainer]
    ) -> None:
        """The container is a copy of the template with this blueprint, and is about to run."""


class FunctionBlueprint(Blueprint):
    """A function with ``enable_memory_snapshot``."""

    gpu_refusal = "it asked for a GPU, which only @enter() without snap may do"

    def __init__(self, function: FunctionDefinition, shop: Workshop) -> None:
        spec = function.spec
        self._function = function
        self._shop = shop
        self.key = function.id, function, function.author
        self.setup = setup_of(function)
        self.has_gpu = bool(spec.gpu)
        self.load_timeout_s = spec.startup_timeout_s or spec.timeout_s
        self.disk_mib = spec.disk_mib or 0
        if function.gang is not None:
            self.objection = "the imports of a clustered function may depend on its rank"

    def template_spec(
        self, sponsor: ContainerId, root: Path, attached: Attached, io: Path
    ) -> ContainerSpec:
        """Return a container of the function, with the sponsor's credential."""
        spec = self._shop.runner_spec(sponsor, self._function, root, attached, io)
        return replace(spec, args=[*spec.args, "template"], env={**WITHOUT_THREADS, **spec.env})

    async def request(self) -> Sequence[bytes]:
        """Return what the runner of any container of the function is told."""
        return (await self._shop.load_of(self._function)).fields()

    def setup_of_copy(self, written: ImageId) -> Setup:
        """Return the function's setup, with the template's files on top."""
        return replace(self.setup, layers=(written, *self.setup.layers), function=None)

    def ordinary_start(self, reason: str) -> str:
        """Return the line for the container's log."""
        name = self._function.spec.name
        return f"no memory snapshot for {name}, it starts the ordinary way: {reason}"
