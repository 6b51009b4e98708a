"""A container that is forked from a template has the mount flags of an ordinary container."""

import pytest

from hostd.runtime.oci.bundle import MASKED_PATHS
from tests.integration.launcher.test_launcher_templates import Box, copy_of, defined

FLAGS = "{row[4]: set(row[5].split(',')) for row in map(str.split, open('/proc/self/mountinfo'))}"
RESTRICTIONS = {"ro", "nosuid", "nodev", "noexec"}


@pytest.mark.parametrize(
    "host",
    [{"oci": "crun"}, pytest.param({"oci": "runc"}, marks=pytest.mark.long)],
    indirect=True,
    ids=["crun", "runc"],
)
async def test_every_mount_of_a_copy_is_as_restricted_as_in_an_ordinary_container(host):
    ordinary = await Box(host, defined(host, is_forked=False)).ask(FLAGS)
    forked = await (await copy_of(host, defined(host))).ask(FLAGS)

    assert forked["/proc"] >= {"nosuid", "nodev", "noexec"}
    # In a user namespace, runc masks a file with the host's /dev/null, which keeps the host's flags.
    compared = ordinary.keys() - set(MASKED_PATHS)
    lacking = {path: (ordinary[path] & RESTRICTIONS) - forked[path] for path in compared}
    assert {path: flags for path, flags in lacking.items() if flags} == {}
