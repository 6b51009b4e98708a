"""A guest that was given up comes back with what its job has written meanwhile."""

import os
import signal
from contextlib import suppress

import psutil
import pytest

from tests.cluster.guests import lab_with_guests
from tests.cluster.jobs import host_id_of
from tests.cluster.lab import wait_for

pytestmark = [pytest.mark.cluster, pytest.mark.root]

FINISHES = """[ $HOSTD_ATTEMPT = 1 ] || { echo again >other; exit 0; }
trap 'echo finished >model; exit 0' USR1; echo waits; while :; do sleep 999 & wait; done"""


def test_the_files_of_a_job_that_finished_on_a_lost_guest_arrive_at_its_return(tmp_path):
    command = ["sh", "-c", FINISHES, str(tmp_path)]

    def shells():
        return [e.pid for e in psutil.process_iter(["cmdline"]) if e.info["cmdline"] == command]

    with lab_with_guests("real") as lab:
        own = f"/hosts/{host_id_of(lab.members[0])}"
        lab.ask("PATCH", own, {"state": "cordoned"})
        job = lab.hostctl("submit", "-o", "id", "--no-files", "--", *command).strip()
        wait_for("its line", lambda: "waits" in lab.hostctl("logs", job))
        lab.ask("PATCH", own, {"state": "active"})
        lab.daemon.process.send_signal(signal.SIGSTOP)
        try:
            for pid in shells():
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGUSR1)
            wait_for("its last write", lambda: not shells())
            path = f"/hosts/{lab.guests['real'].id}/lost"
            wait_for("the loss", lambda: lab.ask("POST", path, {}))
            wait_for("the second attempt", lambda: lab.ask("GET", f"/jobs/{job}")["ended_at_us"])
        finally:
            lab.daemon.process.send_signal(signal.SIGCONT)

        def fetched(directory, *options):
            lab.members[0].hostctl("job", "get", job, "--to", str(tmp_path / directory), *options)
            files = (each for each in (tmp_path / directory).rglob("*") if each.is_file())
            return {each.name: each.read_text() for each in files}

        late = wait_for("the late files", lambda: fetched("first", "--attempt", "1"))
        assert late == {"model": "finished\n"}
        assert fetched("last") == {"other": "again\n"}


def test_a_guest_that_is_stopped_saves_its_job_and_ends(tmp_path):
    with lab_with_guests("real") as lab:
        script = "trap 'echo saved >model; exit' TERM; echo waits; sleep 999 & wait"
        words = "-o", "id", "--no-files", "--label", "place=real", "--", "sh", "-c", script
        job = lab.hostctl("submit", *words).strip()
        wait_for("its line", lambda: "waits" in lab.hostctl("logs", job))
        assert lab.daemon.stop() == 0
        wait_for("its end", lambda: lab.ask("GET", f"/jobs/{job}")["attempts"][0]["ended_at_us"])
        lab.hostctl("job", "get", job, "--to", str(tmp_path))
        assert [each.read_text() for each in tmp_path.rglob("model")] == ["saved\n"]
