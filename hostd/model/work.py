"""Work of any kind, as the general commands and the guards see it."""

from __future__ import annotations

from typing import Literal, get_args

from hostd.model.base import Reply

WorkKind = Literal[
    "job", "call", "app", "model", "sandbox", "shell", "workspace", "gpu-run", "build"
]
"""``model`` is a served model, and ``gpu-run`` is a command that borrows GPUs in a workspace."""
WORK_KINDS: tuple[WorkKind, ...] = get_args(WorkKind)


class WorkContainer(Reply, frozen=True, kw_only=True):
    """A container in which work runs, or has run."""

    id: str
    host_id: str


class Effects(Reply, frozen=True, kw_only=True):
    """What an action would do to work, in the sentences that its reply would have as notes."""

    notes: list[str]


class WorkInfo(Reply, frozen=True, kw_only=True):
    """One piece of work of any kind."""

    kind: WorkKind
    id: str
    name: str = ""
    owner: str = ""
    state: str
    """The state as the kind's own commands show it."""
    reason: str = ""
    """Why it waits, or why it has ended."""
    has_ended: bool = False
    """A stopped workspace has not ended, because it can start again."""
    created_at_us: int = 0
    image_id: str = ""
    """Empty if it has several images, or none."""
    containers: list[WorkContainer] = []
    """The containers in which it runs now."""
    named_container: WorkContainer | None = None
    """Set if the request has given the id of one container. That container may have ended."""
    named_function: str = ""
    """The id of a function, if the request has named one function of an app."""
    page: str = ""
    """The path of its page in the web UI."""
    notes: list[str] = []
    """Sentences for the person who asked, such as what else has the same name."""

    @property
    def title(self) -> str:
        """How messages name it, for example ``job resnet (fc-…)``."""
        return f"{self.kind} {self.name} ({self.id})" if self.name else f"{self.kind} {self.id}"

    @property
    def named_id(self) -> str:
        """The id of the container or function that the request has named, or else its own."""
        return self.named_container.id if self.named_container else self.named_function or self.id
