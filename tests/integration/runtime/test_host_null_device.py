"""A container with a user namespace does not become the owner of the host's /dev/null."""

import os
from pathlib import Path

import pytest

from hostd.clock import SystemClock
from hostd.config import RuntimeConfig
from hostd.runtime import Runtime

pytestmark = pytest.mark.root

ROOT_ID = 1_234_567
"""No other test has this id. The daemons of earlier releases, beside this test, do change the owner."""
NULL = Path(os.devnull)


@pytest.fixture
async def runtime(run_dir):
    made = Runtime(config=RuntimeConfig(oci="crun"), run_dir=run_dir, clock=SystemClock())
    await made.start()
    yield made
    await made.close()
    if NULL.stat().st_uid == ROOT_ID:
        os.chown(NULL, 0, 0)


@pytest.fixture
def own_ids(ward):
    root = ward.mount_root()
    root.parent.parent.chmod(0o755)
    os.chown(root, ROOT_ID, ROOT_ID)
    return {"rootfs": root, "first_id": ROOT_ID}


async def test_a_program_without_input_reads_a_null_device(ward, own_ids):
    code = "import os; print(os.fstat(0).st_rdev, repr(open('/dev/stdin').read()))"
    _, output = await ward.python(code, **own_ids)
    assert output.text() == [f"{NULL.stat().st_rdev} ''"]
    assert NULL.stat().st_uid != ROOT_ID


async def test_terminals_leave_the_owner_alone(ward, own_ids):
    program = ("python3", "-I", "-S", "-c", "import time; time.sleep(60)")
    container, _ = await ward.begin(*program, tty=(24, 80), **own_ids)
    await container.exec(program, tty=(24, 80))
    assert NULL.stat().st_uid != ROOT_ID
