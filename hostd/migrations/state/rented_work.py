"""Lists with each rented machine the containers that run there at the upgrade to schema 9.

Releases up to 0.7.0 sent secrets and homes to such a machine without their owner's word. Its daemon
asks for them again when it adopts those containers, and a refusal would end them.
"""

from __future__ import annotations

import json
import sqlite3
from typing import Final

_RUNNING: Final = """
SELECT container_id FROM job_attempts WHERE host_id = ?1 AND ended_at_us = 0
UNION SELECT id FROM guest_grants WHERE host_id = ?1 AND ended_at_us = 0
ORDER BY 1
"""


def migrate(db: sqlite3.Connection) -> None:
    """Give each rental on which something runs its ``earlier_work``."""
    for host_id, content in db.execute("SELECT id, content FROM rented_machines").fetchall():
        if running := [row[0] for row in db.execute(_RUNNING, (host_id,))]:
            rental = json.dumps(json.loads(content) | {"earlier_work": running})
            db.execute("UPDATE rented_machines SET content = ? WHERE id = ?", (rental, host_id))
