"""What admins are told when content lacks copies or is lost, and what guards its last copy."""

import re

import pytest

from tests.cluster.lab import wait_for
from tests.support.small_lab import SmallLab

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.takes_turns]


def put_shards(lab):
    lab.ctl("volume", "create", "scans")
    lab.ctl("volume", "put", "scans", shards := lab.data_set("set", [10_000] * 60), "/set")
    lab.wait_safe()
    lab.wait_for_copies()
    return {each.name: each.read_bytes() for each in shards.iterdir()}


def metric(lab, name):
    text = b"".join(lab.host(1).client().chunks("GET", "/metrics")).decode()
    return float(re.search(rf"^hostd_content_{name} (\S+)", text, re.M)[1])


def test_a_lack_of_copies_and_a_lost_file_are_shown_everywhere():
    with SmallLab(3) as lab:
        shards = put_shards(lab)
        lab.job(2, "seq 9999 >model.pt", "--wait")
        lab.wait_for_copies()
        assert "have 2 copies, so any 1 of the hosts may fail" in lab.try_ctl("status").stdout
        lab.host(3).stop()
        checked = lab.try_ctl("cluster", "check")
        assert checked.returncode == 1
        assert "have fewer than 2 copies" in checked.stdout
        assert "have fewer than 2 copies" in lab.try_ctl("status").stdout
        lacking = metric(lab, "lacking_bytes")
        # The disks are read after the count, because the repair may still be adding copies.
        alone = sum(len(each) for each in shards.values() if len(lab.holders(each)) == 1)
        assert lacking >= alone > 0
        assert metric(lab, "hosts_may_fail") == 0
        lab.host(3).start()
        lab.wait_for_copies()

        for content in (shards["shard-0007"], b"".join(b"%d\n" % n for n in range(1, 10_000))):
            for number in lab.holders(content):
                lab.blob_path(number, content).unlink()
        said = " ".join(lab.try_ctl("cluster", "check").stdout.split())
        assert "volume scans ['/set/shard-0007']" in said
        assert re.search(r"job \S+ \['\S*/model.pt'\]", said)
        assert metric(lab, "lost_objects") == 2
        wait_for("the alert", lambda: "content of volume scans" in lab.ctl("-o", "json", "events"))


def test_the_last_copy_is_given_up_only_by_force_and_a_host_that_leaves_hands_it_over():
    with SmallLab(3, settings={"peer.replicas": 1}) as lab:
        shards, third = put_shards(lab), lab.id(3)
        # The host that took the upload has the only copy until the repair has moved it.
        wait_for("the moves", lambda: not lab.api("GET", "/cluster/copies?fresh=1")["moving_bytes"])
        assert any(3 in lab.holders(each) for each in shards.values())
        for content in shards.values():
            for spare in lab.holders(content)[:-1]:
                lab.blob_path(spare, content).unlink(missing_ok=True)
        assert "has the last copy of" in lab.try_ctl("-y", "host", "remove", third).stderr
        lab.host(3).stop()
        refused = lab.try_ctl("-y", "host", "remove", third)
        assert "may have the last copy of content of volume scans" in refused.stderr
        lab.host(3).start()
        wait_for("all hosts are back", lambda: all(map(lab.is_whole, lab.hosts)))
        lab.hostd(lab.host(3), "leave")
        assert all(set(lab.holders(each)) - {3} for each in shards.values())
        assert lab.try_ctl("-y", "host", "remove", lab.id(2)).returncode != 0
        lab.ctl("-y", "host", "remove", "--force", lab.id(2))
