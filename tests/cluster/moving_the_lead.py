"""Makes a chosen host the leader of a test's lab."""

from __future__ import annotations

import sqlite3
from contextlib import closing

from tests.cluster.guests import GuestLab
from tests.cluster.jobs import host_id_of
from tests.cluster.lab import wait_for
from tests.daemon_process import DaemonProcess


def let_lead(lab: GuestLab, host: DaemonProcess) -> None:
    def leads() -> bool:
        if lab.ask("GET", f"/hosts/{host_id_of(host)}")["is_leader"]:
            return True
        with closing(sqlite3.connect(f"file:{host.data_dir}/state.db?mode=ro", uri=True)) as db:
            query = "SELECT member FROM hosts WHERE id = ?"
            (member,) = db.execute(query, [host_id_of(host)]).fetchone()
        lab.ask("PUT", "/cluster/leader", {"member": member})
        return False

    wait_for("the lead has moved", leads)
