"""The answers of the seccomp filter are the same under crun and runc, and let libraries fall back."""

import errno
import socket

import pytest

from hostd.clock import SystemClock
from hostd.config import RuntimeConfig
from hostd.runtime import Runtime
from hostd.runtime.oci import seccomp
from tests.integration.runtime.test_runtime_isolation import PROBE, X86_64

pytestmark = pytest.mark.root

UNKNOWN = {
    "clone3": (435, (0, 0)),
    "lsm_list_modules": (461, (0, 0, 0)),
    "open_tree_attr": (467, (0, 0, 0, 0, 0)),
    "file_getattr": (468, (0, 0, 0, 0, 0)),
    "of_a_future_kernel": (500, ()),
}
NEWLY_ALLOWED = {
    "fchmodat2": (452, (-1, 0, 0, 0)),
    "mseal": (462, (1, 0, 0)),
    "getxattrat": (464, (-1, 0, 0, 0, 0, 0)),
}
"""The list allows them, but a libseccomp that does not know their names leaves them out."""
BY_ARGUMENT = {
    **{f"clone_{n}": (56, (1 << n | 17, 0, 0, 0, 0)) for n in (17, 25, 26, 27, 28, 29, 30)},
    **{f"family_{n}": (41, (n, 2, 0)) for n in range(48) if n not in (1, 2, 10, 16)},
    "socketpair_tipc": (53, (30, 1, 0, 0)),
}


@pytest.fixture(params=["crun", "runc"])
async def runtime(request, run_dir):
    made = Runtime(config=RuntimeConfig(oci=request.param), run_dir=run_dir, clock=SystemClock())
    await made.start()
    yield made
    await made.close()


async def answers(ward, calls):
    listed = [(name, number, args) for name, (number, args) in calls.items()]
    ended, sink = await ward.python(f"CALLS = {listed!r}\n{PROBE}")
    assert ended.status == 0, sink.text("stderr")
    return {name: int(number) for name, number in map(str.split, sink.text())}


async def test_refused_calls_give_eperm_and_unknown_ones_enosys(ward):
    netlink = (int(socket.AF_NETLINK), int(socket.SOCK_RAW))
    others = {
        "audit": (41, (*netlink, seccomp.NETLINK_AUDIT)),
        "route": (41, (*netlink, socket.NETLINK_ROUTE)),
        "personality_query": (135, (0xFFFF_FFFF,)),
    }
    found = await answers(ward, X86_64 | BY_ARGUMENT | UNKNOWN | NEWLY_ALLOWED | others)

    assert errno.EPERM not in {found.pop(name) for name in NEWLY_ALLOWED}
    assert found == {
        **dict.fromkeys(X86_64 | BY_ARGUMENT, errno.EPERM),
        **dict.fromkeys(UNKNOWN, errno.ENOSYS),
        "audit": errno.EINVAL,
        "route": 0,
        "personality_query": 0,
    }


async def test_a_container_cannot_change_its_own_control_groups(ward):
    code = (
        "import glob, os; found = glob.glob('/sys/fs/cgroup/**/cgroup.procs', recursive=True);"
        " print(bool(found), [path for path in found if os.access(path, os.W_OK)])"
    )
    _, sink = await ward.run("python3", "-I", "-S", "-c", code, memory_limit_bytes=2**28)
    assert sink.text() == ["True []"]
