"""Counts what a shorter retention deletes."""

from __future__ import annotations

from dataclasses import dataclass

from hostd.clock import Clock
from hostd.control.images.image_expiry import DAY_US, ImageExpiry
from hostd.model.lab_settings import SettingEffect
from hostd.store import Store


@dataclass(frozen=True)
class Retention:
    """Asks the state what is older than a retention. It deletes nothing."""

    store: Store
    clock: Clock
    image_expiry: ImageExpiry

    async def effect(self, key: str, old_days: int, new_days: int) -> SettingEffect:
        """Return the effect of changing a retention, in which 0 days means for ever."""
        if new_days == 0 or 0 < old_days <= new_days:
            return SettingEffect()
        before_us = self.clock.wall_us() - new_days * DAY_US
        if key == "limits.job_days":
            count = await self.store.jobs.count_ended_before(before_us)
            what = f"the files and logs of {_counted(count, 'finished job')}"
        elif key == "limits.results_days":
            count = await self.store.calls.count_results_before(before_us)
            what = f"the results of {_counted(count, 'call')}"
        else:
            count = await self.image_expiry.count_expired(new_days)
            what = f"{count:,} of the unused images and build steps"
        text = f"a retention of {_counted(new_days, 'day')} deletes {what} within an hour"
        return SettingEffect(deletes=count, text=text)


def _counted(count: int, noun: str) -> str:
    return f"1 {noun}" if count == 1 else f"{count:,} {noun}s"
