"""Schedules as people see and change them; ``functions/schedules.py`` fires them."""

from __future__ import annotations

from hostd.control.services import Services
from hostd.model import ScheduleInfo
from hostd.store.schedules import ScheduleRow


def _info(services: Services, row: ScheduleRow) -> ScheduleInfo:
    return ScheduleInfo(
        id=row.function_id,
        function=row.function,
        app_id=row.app_id,
        environment=row.environment,
        schedule=row.schedule,
        is_paused=row.is_paused,
        next_at_us=None if row.is_paused else services.schedules.next_us(row),
        last_call_id=row.last_call_id,
    )
