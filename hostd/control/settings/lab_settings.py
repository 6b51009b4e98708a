"""Shows and changes the lab's settings and its switches. It runs on the leader."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field

from msgspec.structs import asdict, replace

from hostd.clock import Clock
from hostd.config import CHOICES, parse_boolean
from hostd.control.settings import catalog
from hostd.control.settings.catalog import DEFAULTS, SETTINGS, SWITCHES, shown, text_of
from hostd.control.settings.descriptions import plain_description
from hostd.control.settings.follower import SettingsFollower
from hostd.control.settings.lab_view import LabView
from hostd.control.settings.retention import Retention
from hostd.control.usage.shares import Shares
from hostd.errors import ConflictError, InvalidError
from hostd.model.lab_settings import LabSetting, SettingEffect
from hostd.model.policy import PolicyChange
from hostd.store import Sealer, Store
from hostd.store.access.policy import FUNCTION_PREEMPTION, SetPolicy
from hostd.store.lab.settings import SetLabSetting

_BOOLEANS = ("true", "false")


@dataclass(frozen=True)
class LabSettings:
    """Carries out ``hostctl cluster set``, ``unset`` and ``settings``."""

    store: Store
    clock: Clock
    sealer: Sealer
    follower: SettingsFollower
    shares: Shares
    retention: Retention
    _changing: asyncio.Lock = field(default_factory=asyncio.Lock)
    """A value is checked against the others, so changes take turns."""

    async def list_all(self) -> list[LabSetting]:
        """Return the switches and then the settings, each with its source."""
        view, rows = await self.follower.refresh(), await self.store.settings.all()
        # No admin has changed the switch that a new lab begins with.
        rows = {key: row for key, row in rows.items() if row.changed_by or key not in SWITCHES}
        found = [self._switch(key, is_changed=key in rows) for key in SWITCHES]
        found += [self._setting(key, view) for key in SETTINGS]
        return [
            replace(each, changed_by=row.changed_by, changed_at_us=row.changed_at_us)
            if (row := rows.get(each.id))
            else each
            for each in found
        ]

    def _switch(self, key: str, *, is_changed: bool) -> LabSetting:
        value = "on" if getattr(self.store.policy, key) else "off"
        default = "off" if key == "slurm" else "on"
        return LabSetting(
            id=key,
            meaning=SWITCHES[key],
            value=value,
            default=default,
            source="lab" if is_changed or value != default else "default",
            in_effect=value,
            choices=("on", "off"),
        )

    def _setting(self, key: str, view: LabView) -> LabSetting:
        setting, default = SETTINGS[key], DEFAULTS[key]
        return LabSetting(
            id=key,
            meaning=plain_description(key),
            value=shown(key, view.lab.get(key, default)),
            default=default,
            source="lab" if key in view.lab else "default",
            in_effect=shown(key, text_of(self.follower.config, key)),
            choices=_BOOLEANS if default in _BOOLEANS else CHOICES.get(key, ()),
            is_secret=setting.is_secret,
            needs_restart=setting.needs_restart,
            hosts=tuple(each for each in view.by_host(key) if each.source),
            notes=tuple(f"{each.found}. To do: {each.fix}" for each in view.problems(key)),
        )

    async def show(self, key: str) -> LabSetting:
        """Return one switch or setting. Raises InvalidError for a key that is not the lab's."""
        if key not in SWITCHES:
            catalog.require_lab_key(key)
        return next(each for each in await self.list_all() if each.id == key)

    async def effect_of(self, key: str, text: str | None) -> SettingEffect:
        """Return what a value would delete, or with None the default. Raises InvalidError."""
        if key in SWITCHES:
            return SettingEffect()
        catalog.require_lab_key(key)
        if not SETTINGS[key].is_retention:
            return SettingEffect()
        view = await self.follower.refresh()
        lab = {name: value for name, value in view.lab.items() if name != key}
        if text is not None:
            lab[key] = catalog.checked(key, text, view.lab)
        new_days = LabView(lab, view.hosts).longest_retention(key)
        return await self.retention.effect(key, int(view.longest_retention(key)), int(new_days))

    async def change_policy(self, wanted: PolicyChange, admin: str) -> None:
        """Turn switches on or off. The queue follows at once."""
        switches = asdict(wanted)
        if (for_functions := switches.pop(FUNCTION_PREEMPTION)) is not None:
            await self._record(FUNCTION_PREEMPTION, "on" if for_functions else "off", admin)
        await self.store.propose(SetPolicy(at_us=self.clock.wall_us(), **switches))
        await self.shares.load_rules()
        for key, is_on in switches.items():
            if is_on is not None:
                await self._record(key, None, admin)

    async def change(self, key: str, text: str | None, admin: str) -> LabSetting:
        """Set a value, or with None return to the default. The leader uses it when this returns.

        Raises:
            InvalidError: the key is not the lab's, or the value is wrong.
            ConflictError: the change would cut the lab off from its content.
        """
        effect = await self.effect_of(key, text)
        if key in SWITCHES and text is not None:
            if (is_on := parse_boolean(text)) is None:
                raise InvalidError(f"{key} is {text!r}, expected on or off")
            await self.change_policy(PolicyChange(**{key: is_on}), admin)
        else:
            async with self._changing:
                await self._change_setting(key, text, admin)
        setting = await self.show(key)
        return replace(setting, notes=(*setting.notes, effect.text)) if effect.text else setting

    async def _change_setting(self, key: str, text: str | None, admin: str) -> None:
        catalog.require_lab_key(key)
        lab = (await self.follower.refresh()).lab
        if text is not None:
            text = catalog.checked(key, text, lab)
        is_other_bucket = key == "peer.bucket" and lab.get(key, "") not in ("", text)
        if is_other_bucket and self.follower.config.peer.bucket_owns:
            raise ConflictError(
                f"{lab[key]} may have the only copy of the lab's content",
                hint="set peer.bucket_owns to false, restart the hosts, and wait until"
                " hostctl cluster check passes",
            )
        if text is not None and SETTINGS[key].is_secret:
            text = self.sealer.seal_text({key: text})
        await self._record(key, text, admin)

    async def _record(self, key: str, text: str | None, admin: str) -> None:
        at_us = self.clock.wall_us()
        await self.store.propose(SetLabSetting(at_us=at_us, key=key, value=text, changed_by=admin))
