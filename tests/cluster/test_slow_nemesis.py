"""Stalled disks, a hung mount, a failing disk and a rude bucket only delay people's work.

CI plays one round with short faults. ``make soak-slow`` plays all of them, for half an hour.
"""

import os
import shutil

import pytest

from tests.cluster.slow_nemesis import People, SlowLab, SlowNemesis

pytestmark = [pytest.mark.cluster, pytest.mark.root]

MINUTES = float(os.environ.get("HOSTD_SOAK_MINUTES", "0"))
SEED = int(os.environ.get("HOSTD_SOAK_SEED", "1"))


@pytest.mark.parametrize("engine", ["embedded", pytest.param("etcd", marks=pytest.mark.long)])
def test_slowness_ends_no_session_fails_no_work_and_loses_no_write(engine, tmp_path):
    with SlowLab(engine) as lab:
        lab.wait_safe()
        people = People(lab, pause_s=20 if MINUTES else 5)
        nemesis = SlowNemesis(lab, SEED, stalls_s=(2, 10, 70) if MINUTES else (4,))
        try:
            with people.working():
                nemesis.run(60 * MINUTES, lambda: bool(people.problems))
        finally:
            for host in lab.hosts:
                shutil.copy(host.log_path, tmp_path / f"{host.data_dir.name}.log")
            print(*nemesis.done, *people.problems, sep="\n")
    print(f"{engine}: {len(nemesis.done)} faults; {dict(people.counts)}")
    assert people.problems == []
