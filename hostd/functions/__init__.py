"""Which container runs which input, and when containers start and end.

``Scheduler`` is the door; the protocols it needs and offers are in ``ports``. See DESIGN.md.
"""

from hostd.functions.lookup import CallFilter
from hostd.functions.service import Scheduler

__all__ = ["CallFilter", "Scheduler"]
