"""Keeps a daemon's ``Config`` in step with the lab's settings. It runs on every host."""

from __future__ import annotations

import asyncio
import copy
from collections.abc import Callable, Mapping
from contextlib import suppress

from hostd.clock import Clock
from hostd.config import SECTIONS, Config, with_values
from hostd.control.settings.catalog import DEFAULTS, SETTINGS, shown, text_of
from hostd.control.settings.lab_view import LabView, ReportedHost, taken_from_lab
from hostd.errors import ConfigError, Error, InvalidError
from hostd.ids import is_guest
from hostd.log import get_logger
from hostd.model import DoctorCheck
from hostd.store import Sealer, Store
from hostd.store.lab.settings import HostReport, Override, ReportHostSettings

log = get_logger(__name__)

CHECK_EVERY_S = 0.5
_SOURCE = "the lab's settings"


def overrides_of(own: Config) -> dict[str, Override]:
    """Return the lab's settings that a host's file, variables or flags decide."""
    sources = {key: "its configuration" for key in SETTINGS if text_of(own, key) != DEFAULTS[key]}
    sources |= own.sources
    found = {}
    for key, setting in SETTINGS.items():
        given = [sources[key]] if key in sources else []
        given += [f"goes with its own {each}" for each in setting.part_of if each in sources]
        if given:
            found[key] = Override(shown(key, text_of(own, key)), given[0])
    return found


class SettingsFollower:
    """Replaces the sections of ``config`` when the state changes, and reports this host's own."""

    def __init__(
        self, config: Config, store: Store, clock: Clock, sealer: Sealer, host_id: str
    ) -> None:
        self.config = config
        self.listeners: list[Callable[[], None]] = []
        """They are called after a change, for the parts that keep a copy of a value."""
        self._own = copy.copy(config)
        self._store, self._clock, self._sealer, self._host_id = store, clock, sealer, host_id
        self._refreshing = asyncio.Lock()
        self._merged_from: Mapping[str, str] | None = None
        self._merged = self._own
        self._at_start: dict[str, str] = {}
        self._report = HostReport()
        self._view: LabView | None = None
        self._is_reported = self._is_joining = False

    async def start(self, *, joins: bool) -> None:
        """Apply all settings of this host's copy of the state, before the parts read them."""
        self._is_joining = joins and not await self._store.hosts.all()
        await self.refresh()

    async def run(self, restart: Callable[[], None]) -> None:
        """Follow the state until cancelled.

        A host that has just joined has started without the state. It calls ``restart`` once if the
        lab has settings that need one.
        """
        seen = None
        while not is_guest(self._host_id):
            if (applied := self._store.statistics().applied) != seen:
                seen = applied
                await self.refresh()
            if not self._is_reported:
                await self._send_report()
            elif self._is_joining:  # The state has its report, so it has caught up.
                self._is_joining = False
                if self._at_start != _needing_restart(self._merged):
                    log.info("restarting to apply the lab's settings")
                    restart()
            await asyncio.sleep(CHECK_EVERY_S)

    async def _send_report(self) -> None:
        if self._is_alone:
            return
        at_us = self._clock.wall_us()
        command = ReportHostSettings(at_us=at_us, host_id=self._host_id, report=self._report)
        try:
            await self._store.propose(command)
        except Error as error:  # There is no leader, or no space. The next round tries again.
            log.debug("this host's settings are not reported", why=str(error))

    @property
    def _is_alone(self) -> bool:
        return self._store.cluster.membership.everyone == (self._store.identity,)

    async def retention_days(self, key: str) -> int | None:
        """Return after how many days data may be deleted; None while a member's is unknown."""
        view = await self.refresh()
        return None if view.unreported else int(view.longest_retention(key))

    def follows(self, key: str) -> bool:
        """Return whether this host takes a setting from the lab. A guest takes none."""
        return not is_guest(self._host_id) and key not in overrides_of(self._own)

    async def present_value(self, key: str) -> str:
        """Return a setting as this host's copy of the state has it now, ahead of the next check."""
        row = (await self._store.settings.all()).get(key)
        return DEFAULTS[key] if row is None or row.value is None else row.value

    async def findings(self) -> list[DoctorCheck]:
        """Return what ``doctor`` says. A guest does not know the lab's settings."""
        return [] if is_guest(self._host_id) else (await self.refresh()).findings()

    async def refresh(self) -> LabView:
        """Apply what this host's copy of the state says, and return it."""
        async with self._refreshing:  # Otherwise an older reading could be applied last.
            lab = await self._read_lab()
            if lab != self._merged_from:
                self._merge(lab)
            view = await self._read_hosts(lab)
            if view != self._view:
                self._view = view
                self._apply(view)
            return view

    async def _read_lab(self) -> dict[str, str]:
        lab = {}
        for key, row in (await self._store.settings.all()).items():
            if key not in SETTINGS or row.value is None:
                continue
            if not SETTINGS[key].is_secret:
                lab[key] = row.value
                continue
            # A state that was restored without its key has lost the password. Doctor asks for it.
            with suppress(InvalidError):
                lab[key] = self._sealer.open_text(row.value)[key]
        return lab

    def _merge(self, lab: Mapping[str, str]) -> None:
        """Put the lab's values under the host's. A section in which they clash stays the host's."""
        merged, overrides = self._own, overrides_of(self._own)
        taken = taken_from_lab(lab, overrides)
        for section in sorted({key.partition(".")[0] for key in taken}):
            values = {key: text for key, text in taken.items() if key.startswith(f"{section}.")}
            try:
                merged = with_values(merged, values, source=_SOURCE)
            except ConfigError as error:
                source = f"its own [{section}] does not fit the lab's: {error}"
                overrides |= {key: Override(DEFAULTS[key], source) for key in values}
        self._merged_from, self._merged = lab, merged
        self._at_start = self._at_start or _needing_restart(merged)
        started_with = {key: shown(key, text) for key, text in self._at_start.items()}
        self._report = HostReport(overrides=overrides, started_with=started_with)

    async def _read_hosts(self, lab: Mapping[str, str]) -> LabView:
        reports = await self._store.settings.reports()
        self._is_reported = reports.get(self._host_id) == self._report
        reports[self._host_id] = self._report
        rows = [row for row in await self._store.hosts.all() if not is_guest(row.id)]
        hosts = [
            ReportedHost(row.name, reports[row.id], may_lead=row.role == "member")
            for row in rows
            if row.id in reports
        ]
        if all(row.id != self._host_id for row in rows):
            hosts.append(ReportedHost("this host", self._report))
        unreported = [row.name for row in rows if row.role == "member" and row.id not in reports]
        # A restored state names hosts of another time, which will never report.
        return LabView(lab, hosts, [] if self._is_alone else unreported)

    def _apply(self, view: LabView) -> None:
        kept = {key: view.longest_retention(key) for key, e in SETTINGS.items() if e.is_retention}
        values = {
            key: text
            for key, text in (kept | self._at_start).items()
            if text != text_of(self._merged, key)
        }
        wanted = with_values(self._merged, values, source=_SOURCE) if values else self._merged
        if wanted != self.config:
            for section in SECTIONS:
                setattr(self.config, section, getattr(wanted, section))
            for notify in self.listeners:
                notify()


def _needing_restart(config: Config) -> dict[str, str]:
    return {key: text_of(config, key) for key, each in SETTINGS.items() if each.needs_restart}
