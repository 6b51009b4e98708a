"""What ``cpu`` and the machine's size mean for thread pools, weights and limits."""

from __future__ import annotations

from pathlib import Path

import pytest

from hostd.runtime.oci.bundle import HostLimits, Placement, make_config
from hostd.runtime.oci.rootfs import User
from hostd.runtime.oci.threads import default_pids_max, with_thread_counts
from hostd.runtime.spec import ContainerSpec, DeviceNode


def config(*, pure_v2=False, **options):
    spec = ContainerSpec(id="c", rootfs=Path("/r"), args=["true"], **options)
    limits = HostLimits(nofile_hard=1_024, swap_accounting=False, pure_v2=pure_v2)
    return make_config(spec, Placement(cgroup="/hostd-x/c", user=User(), netns=None), limits)


@pytest.mark.parametrize(("cpu", "threads"), [(0.125, "1"), (1, "1"), (2.5, "3"), (30.0, "30")])
def test_thread_pools_are_as_large_as_cpu(cpu, threads):
    env = with_thread_counts({}, cpu)

    assert set(env.values()) == {threads}
    assert {"OMP_NUM_THREADS", "MKL_NUM_THREADS", "OPENBLAS_NUM_THREADS"} < set(env)


def test_without_cpu_nothing_is_set():
    assert with_thread_counts({"A": "b"}, None) == {"A": "b"}


def test_the_users_variables_win_also_over_those_that_would_outrank_them():
    assert with_thread_counts({"MKL_NUM_THREADS": "2"}, 8)["MKL_NUM_THREADS"] == "2"
    env = with_thread_counts({"OMP_NUM_THREADS": "1"}, 8)

    assert env["OMP_NUM_THREADS"] == "1"
    assert env.keys().isdisjoint({"MKL_NUM_THREADS", "OPENBLAS_NUM_THREADS"})


@pytest.mark.parametrize(
    ("cores", "kernel_max", "expected"),
    [(2, 1 << 22, 8_192), (128, 1 << 22, 65_536), (128, 32_768, 16_384), (1, 7_000, 3_500)],
)
def test_the_limit_of_threads_grows_with_the_host(cores, kernel_max, expected):
    assert default_pids_max(cores, kernel_max) == expected


@pytest.mark.parametrize(
    ("cpu", "shares", "weight"),
    [(0.001, 2, "1"), (0.5, 512, "50"), (1, 1_024, "100"), (30, 30_720, "3000"),
     (1_024, 262_144, "10000")],
)  # fmt: skip
def test_cpu_is_a_weight_on_both_versions_of_control_groups(cpu, shares, weight):
    old = config(cpu=cpu)["linux"]["resources"]
    new = config(cpu=cpu, pure_v2=True, memory_limit_bytes=1 << 30)["linux"]["resources"]

    assert (old["cpu"], "unified" in old) == ({"shares": shares}, False)
    assert new["unified"] == {"cpu.weight": weight}


def test_only_containers_with_gpus_lock_unlimited_memory():
    memlock = {"type": "RLIMIT_MEMLOCK", "soft": 2**64 - 1, "hard": 2**64 - 1}
    gpu = DeviceNode(path="/dev/nvidia0", major=195, minor=0)

    assert memlock in config(devices=[gpu])["process"]["rlimits"]
    assert memlock not in config()["process"]["rlimits"]
