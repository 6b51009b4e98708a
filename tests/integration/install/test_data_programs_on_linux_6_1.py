"""Optuna, pyarrow with DuckDB, Delta Lake and Hugging Face's cache share volumes on Linux 6.1.

tests/cluster/test_data_programs.py runs them on several hosts, with this machine's kernel.
"""

import asyncio
import shutil
import sys
from pathlib import Path

import pytest

from tests.cluster.lab import give_base_image
from tests.daemon_process import ROOT
from tests.fakes import model_hub
from tests.ml_libraries import data_libraries, optuna_library
from tests.support import main_job
from tests.support.user_mode_linux import NFT, needs_x86, run_script

TIMEOUT_S = 2_400

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(TIMEOUT_S + 900), needs_x86]

FILES = (
    *("tests/vm/steps.sh", "tests/integration/e2e/programs/optuna_sweep.py", model_hub.__file__),
    *("tests/cluster/programs/partitions.py", "tests/cluster/programs/shared_cache.py"),
)
BACKFILL = """
import partitions
with partitions.app.run():
    for rows in (800, 1000):
        list(partitions.load.starmap([(day, rows) for day in range(4)]))
        print(partitions.total.remote())
"""
DELTA = """
import sys, deltalake, pyarrow
if sys.argv[1:]:
    deltalake.write_deltalake("/v/table", pyarrow.table({"n": range(500)}), mode="append")
print(len(deltalake.DeltaTable("/v/table").file_uris()))
"""
SCRIPT = """
set -eu
export PATH={programs}:/mnt/bin:$PATH HOME=/mnt/home TMPDIR=/mnt/tmp LIBRARIES={libraries}
trap '[ $? = 0 ] || tail -n 60 /mnt/log' EXIT
echo "Linux $(uname -r)"
mount --make-rshared /
mount --bind /dev/null /usr/lib/*/libnftables.so.1
ip link set lo up
mkdir $HOME $TMPDIR /mnt/started
cd /mnt/work
. ./steps.sh
HOSTD_RUNTIME_HOST_DIRECTORIES=$LIBRARIES,{optuna},/mnt/started \
    hostd agent --data-dir /mnt/data >/mnt/log 2>&1 &
within 600 hostctl volume create shared
submit() {{
    hostctl -q submit --wait --cpu 0.1 --volume shared:/v --host-dir /mnt/started:/s \
        --host-dir $LIBRARIES:/lib2:ro --host-dir {optuna}:/lib3:ro --env PYTHONPATH=/lib2:/lib3 "$@"
}}
last_line() {{ "$@" 2>/dev/null | tail -n 1; }}

submit optuna_sweep.py /v/study.db 0
submit --array 1-2 optuna_sweep.py /v/study.db 4
expect 8 last_line submit optuna_sweep.py /v/study.db 0
ok Optuna
expect "3200 4000" python backfill.py
ok DuckDB
submit --array 1-2 -- flock /v/lock python delta.py append
expect 2 last_line submit delta.py
ok Delta Lake
submit --array 1-2 shared_cache.py /s 2
submit shared_cache.py /s 2
ok Hugging Face
"""


def test_two_containers_at_a_time_get_the_results_of_a_shared_disk(tmp_path):
    disk = tmp_path / "files"
    for name in ("work", "bin"):
        (disk / name).mkdir(parents=True)
    for path in FILES:
        shutil.copy(ROOT / path, disk / "work")
    for path, text in {
        "work/backfill.py": BACKFILL,
        "work/delta.py": DELTA,
        "bin/nft": NFT,
    }.items():
        (disk / path).write_text(text)
        (disk / path).chmod(0o755)
    asyncio.run(give_base_image(disk / "data"))
    places = {"libraries": data_libraries().resolve(), "optuna": optuna_library().resolve()}
    script = SCRIPT.format(programs=Path(sys.executable).parent, **places)

    console = run_script(tmp_path, script, files=disk, timeout_s=TIMEOUT_S)

    shutil.rmtree(disk)
    steps = ["Optuna", "DuckDB", "Delta Lake", "Hugging Face"]
    assert main_job.steps_in(console) == steps, console[-20_000:]
    assert "Linux 6.1." in console
