"""A start that fails for lack of disk is the host's fault, in whoever's words."""

import pytest

from hostd.jobs import ends


@pytest.mark.parametrize(
    ("why", "is_full"),
    [
        ("directory /data cannot be made in the image: No space left on device", True),
        ("runc create failed: mkdir /run/hostd/rootfs/x/proc: no space left on device", True),
        ("directory /data cannot be made in the image: Not a directory", False),
    ],
)
def test_a_full_disk_is_told_from_a_fault_of_the_job(why, is_full):
    assert ends.tells_of_full_disk(why) == is_full
