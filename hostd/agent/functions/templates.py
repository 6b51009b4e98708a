"""The templates of a host: which one a container is forked from, and when each ends.

There is one for each ``Blueprint``. One that is outdated or broken makes no more copies,
and ends with its last. One that was refused is remembered, so that containers start the ordinary
way at once. Everything runs on the event loop.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Callable, Coroutine, Iterable
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any

import psutil

from hostd.agent.functions.blueprint import Blueprint, UnfitError
from hostd.agent.functions.fork import Fork
from hostd.agent.functions.template import Template
from hostd.agent.functions.workshop import Workshop
from hostd.agent.saved_state import SavedContainer
from hostd.clock import scaled
from hostd.errors import ContainerStartError, Error
from hostd.ids import ContainerId, new_id
from hostd.log import get_logger
from hostd.runtime.adoption import KeptContainer
from hostd.runtime.allocation import Allocation, Workload
from hostd.runtime.attachments import Attached
from hostd.runtime.logs.lines import SYSTEM
from hostd.runtime.oci.bundle import INIT_TARGET
from hostd.runtime.spec import ContainerSpec

if TYPE_CHECKING:
    from hostd.fs import RootFS
    from hostd.runtime.container import Container

log = get_logger(__name__)

POLL_INTERVAL_S = scaled(1.0)
REFUSED_S = 600.0
"""How long containers start the ordinary way after their template was refused."""
IDLE_MAX = 32
IDLE_SHARE_MAX, AVAILABLE_SHARE_MIN = 0.25, 0.1
"""Of the host's memory: what templates without copies may hold, and must leave."""


class _OutdatedError(ContainerStartError):
    """A template has read something that has changed since."""


class Templates:
    """Makes, finds and ends them."""

    def __init__(self, shop: Workshop) -> None:
        self._shop = shop
        self._tasks: asyncio.TaskGroup | None = None
        self._earlier: dict[str, tuple[Template, KeptContainer]] = {}
        self._usable: list[Template] = []
        """Those that load or fork, and those that were refused."""

    async def start_copy(
        self,
        allocation: Allocation,
        blueprint: Blueprint,
        inner: Workload,
        set_waiting: Callable[[bool], None] = lambda _: None,
    ) -> Template | None:
        """Start a container as a copy. None: its log says why not, and nothing of it was made.

        Args:
            inner: the hooks of the ordinary start.
            set_waiting: told when a wait for a template begins and ends.
        """
        own, reason = ContainerId(allocation.id), blueprint.objection or self.objection
        for _ in range(0 if reason else 2):
            template = self._find(blueprint) or self._make(blueprint, allocation)
            template.waiting[own] = inner.output
            set_waiting(True)
            try:
                if not template.loaded.is_set():
                    blueprint.on_waiting()
                await template.loaded.wait()
            finally:
                del template.waiting[own]
            set_waiting(False)
            if reason := template.refusal:
                continue  # To the same one, if that is remembered.
            assert template.layer is not None, template.id
            template.copies.add(own)
            try:
                copy = _Copy(template, blueprint, allocation, inner)
                await allocation.start(blueprint.setup_of_copy(template.layer), copy)
            except (Error, OSError) as error:
                reason = _gist(error)
                await allocation.reset()
                template.copies.discard(own)
                is_outdated = isinstance(error, _OutdatedError)
                if not isinstance(error, UnfitError):
                    self._retire(
                        template, reason, is_remembered=not (is_outdated or template.has_forked)
                    )
                if not is_outdated:
                    break
            else:
                template.has_forked = True
                return template
        set_waiting(False)
        text = blueprint.ordinary_start(reason)
        inner.output.line(SYSTEM, text.encode(errors="replace"), self._shop.clock.wall_us())
        return None

    @property
    def objection(self) -> str:
        """Why this host forks no containers, if that is so."""
        return (
            "" if self._shop.config.runtime.templates else "runtime.templates is off on this host"
        )

    def _find(self, blueprint: Blueprint) -> Template | None:
        now_s = time.monotonic()
        self._usable = [t for t in self._usable if not t.refusal or now_s < t.used_s + REFUSED_S]
        for each in self._usable:
            if each.blueprint.key == blueprint.key:
                if each.refusal or not each.loaded.is_set() or each.can_fork():
                    return each
                self._retire(each, "its process has ended")
                break
        return None

    def _make(self, blueprint: Blueprint, sponsor: Allocation) -> Template:
        template = Template(new_id("tp"), sponsor.held, self._shop)
        template.blueprint = blueprint
        self._usable.append(template)
        assert self._tasks is not None, "not begun"
        self._tasks.create_task(self._live(template, self._load(template, ContainerId(sponsor.id))))
        return template

    def expect(self, survivors: Iterable[SavedContainer]) -> None:
        """Note the templates of an earlier daemon's copies: they stay until these have ended."""
        for each in survivors:
            if (kept := each.template) is not None:
                if kept.id not in self._earlier:
                    self._earlier[kept.id] = Template(kept.id, each.held, self._shop), kept
                self._earlier[kept.id][0].copies.add(ContainerId(each.container.id))

    def begin(self, tasks: asyncio.TaskGroup) -> None:
        """Keep templates in this group, which is cancelled after the last container has ended."""
        self._tasks = tasks
        while self._earlier:
            _, (template, kept) = self._earlier.popitem()
            template.refusal = "it is of an earlier daemon"
            template.loaded.set()
            adopting = template.allocation.adopt(kept, template, has_mounts=False)
            tasks.create_task(self._live(template, adopting))

    def _retire(self, template: Template, reason: str, *, is_remembered: bool = False) -> None:
        if not template.refusal:
            template.refusal, template.used_s = reason, time.monotonic()
            log.info("template makes no copies", of=template.allocation.held.name, why=reason)
            if not is_remembered:
                self._usable.remove(template)

    async def _live(self, template: Template, begin: Coroutine[Any, Any, object]) -> None:
        async with template.allocation:
            try:
                await begin
            except Exception as error:  # the root of a template's task: containers wait for it
                if not isinstance(error, Error | OSError):
                    log.exception("a template's task failed", template=template.id)
                self._retire(template, _gist(error))
            template.loaded.set()
            while self._is_wanted(template):  # noqa: ASYNC110 - its end has many causes
                await asyncio.sleep(POLL_INTERVAL_S)

    async def _load(self, template: Template, sponsor: ContainerId) -> None:
        """Load it, while somebody waits for it and for at most the blueprint's time."""
        limit_s, loop = template.blueprint.load_timeout_s, asyncio.get_running_loop()
        until_s, bound = loop.time() + limit_s, asyncio.timeout(None)
        timer: asyncio.Handle

        def check() -> None:
            nonlocal timer
            is_over = not template.waiting or loop.time() >= until_s
            if is_over:
                bound.reschedule(0)
            else:
                timer = loop.call_later(min(POLL_INTERVAL_S, until_s - loop.time()), check)

        timer = loop.call_soon(check)
        try:
            async with bound:
                await template.load(sponsor)
        except (Error, OSError) as error:
            reason = f"it was not loaded within {limit_s:g} s" if bound.expired() else _gist(error)
            # Without its sponsor it had no credential: the next one may do better.
            self._retire(template, reason, is_remembered=sponsor in template.waiting)
        finally:
            timer.cancel()
        template.used_s = time.monotonic()

    def _is_wanted(self, template: Template) -> bool:
        template.copies &= self._shop.allocations.live.keys()
        now_s = time.monotonic()
        if template.refusal:
            return bool(template.copies)
        if template.copies or template.waiting:
            template.used_s = now_s
        elif now_s - template.used_s >= self._shop.config.runtime.template_idle_s:
            self._retire(template, "it was not used")
        elif not template.can_fork():
            self._retire(template, "its process has ended")
        elif self._must_make_room(template):
            self._retire(template, "its host needs the memory")
        return not template.refusal

    def _must_make_room(self, template: Template) -> bool:
        """Whether it is the one that was idle for longest, and the idle ones hold too much."""
        idle = [t for t in self._usable if t.layer and not (t.refusal or t.copies or t.waiting)]
        if template is not min(idle, key=lambda each: each.used_s):
            return False
        memory = psutil.virtual_memory()
        return bool(
            len(idle) > IDLE_MAX
            or sum(each.held_bytes for each in idle) > IDLE_SHARE_MAX * memory.total
            or memory.available < AVAILABLE_SHARE_MIN * memory.total
        )


@dataclass
class _Copy(Workload):
    """The hooks of a container that is forked, around those of its ordinary start."""

    template: Template
    blueprint: Blueprint
    allocation: Allocation
    inner: Workload
    fork: Fork | None = None
    change: asyncio.Task[str | None] | None = None
    """Gives what differs from that which the template has read."""

    def __post_init__(self) -> None:
        self.output = self.inner.output

    def start_turn(self) -> contextlib.AbstractAsyncContextManager[object]:
        return self.inner.start_turn()

    def on_mounted(self, root: RootFS) -> None:
        self.inner.on_mounted(root)

    async def make_spec(self, root: RootFS, attached: Attached) -> ContainerSpec:
        await self.blueprint.check_copy(self.template.blueprint, root, attached)
        # The files in mounts are compared while the container is made. The mounts stay until then.
        change = self.change = asyncio.create_task(  # noqa: TID251 - the allocation waits for it
            self.template.change_since(attached)
        )
        self.allocation.stack.push_async_callback(
            lambda: asyncio.gather(change, return_exceptions=True)
        )
        fork = self.fork = self.template.fork()
        self.allocation.stack.callback(fork.close)
        spec = await self.inner.make_spec(root, attached)
        return replace(spec, args=(INIT_TARGET, "-P"), joins=await fork.arrived())

    async def run(self, container: Container) -> None:
        assert self.fork is not None, container.id
        before = self.template.container.spec.env
        try:
            await self.fork.enter(container, before, self.blueprint.arguments)
        except Error, OSError:
            await self._refuse_outdated()  # A file that the template has open may be gone.
            raise
        await self._refuse_outdated()
        self.blueprint.on_forked(self.template.blueprint, self.template.keepsake)
        self.inner.on_created(container)
        await self.inner.run(container)
        self.fork.go()

    async def _refuse_outdated(self) -> None:
        assert self.change is not None, self.allocation.id
        if changed := await self.change:
            raise _OutdatedError(f"{changed} has changed since its template was made")


def _gist(error: Exception) -> str:
    return (error.text if isinstance(error, Error) else str(error)).partition("\n")[0] or repr(
        error
    )
