"""The whole path, for the demo and the tests: a full lab launches an instance for one job."""

from __future__ import annotations

import hashlib
import re
import secrets
from collections.abc import Callable
from typing import Any

from tests.cloud_world.world import POOL, World, wait_for

JOB = """
tr a-z A-Z </mnt/notes/question >/mnt/notes/answer
printf %s "$PASSWORD" | sha256sum | cut -c1-64 >"$HOSTD_OUTPUT/proof"
echo "read and wrote the volume, and has the secret"
"""


def burst(world: World, say: Callable[[str], None] = lambda _: None) -> dict[str, Any]:
    """The launch, once it is gone. Fails unless the job ran there and nothing of it is left."""
    password = secrets.token_hex(16)
    (world.directory / "question").write_text("where does it run?\n")
    world.hostctl("secret", "create", "login", "PASSWORD=-", input=password)
    world.hostctl("volume", "create", "notes")
    world.hostctl("volume", "put", "notes", "question")

    say(f"== hostctl cloud add {POOL} ... --max 1 --budget-day 5 --idle 3s")
    say(world.add_pool("--max", "1", "--budget-day", "5", "--idle", "3s"))

    say("== one job takes all cores of the lab; a second has a volume and a secret")
    filler = world.fill_lab()
    assert world.cloud.alive() == [], "an instance was launched while the lab had room"
    job = world.submit("--volume", "notes", "--secret", "login", "--", "sh", "-ec", JOB)
    _follow(world, job, say)
    ended = world.get(f"jobs/{job}")
    (launch,) = world.launches()
    assert ended["state"] == "succeeded", ended["reason"]
    assert [each["host_id"] for each in ended["attempts"]] == [launch["host_id"]]

    say(f"\n== it ran on {launch['id']}, which is terminated when it has been idle")
    (launch,) = world.wait_gone()
    assert not world.instances[launch["id"]].has_powered_off, "its switch ended it, not the lab"
    assert world.network.dials_from_the_cloud() == 0

    say("== its log, its result and the volume are in the lab")
    log = world.hostctl("logs", job)
    assert "has the secret" in log
    world.hostctl("job", "get", job, "--to", "results")
    proof = (world.directory / "results/proof").read_text().strip()
    assert proof == hashlib.sha256(password.encode()).hexdigest()
    answer = world.hostctl("volume", "get", "notes", "answer", "-")
    assert answer == "WHERE DOES IT RUN?\n"
    say(f"{log}results/proof: the SHA-256 of the secret\nnotes/answer: {answer}")
    world.hostctl("job", "cancel", filler)
    assert launch["cost"] > 0
    return launch


def _follow(world: World, job: str, say: Callable[[str], None]) -> None:
    """Until the job ends, say each new step that ``explain`` tells."""
    seen = set()

    def has_ended() -> bool:
        found = world.get(f"jobs/{job}")
        failed = [each["reason"] for each in world.launches() if each["phase"] == "gone"]
        assert found["ended_at_us"] or not failed, failed
        for part in found["reason"].split("; "):
            if (words := re.sub(r"\d", "", part)) not in seen:
                seen.add(words)
                say(f"{found['state']}: {part}")
        return bool(found["ended_at_us"])

    wait_for("the job ends", has_ended)
