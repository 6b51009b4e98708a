"""GPUs that are shared by memory, given to nobody, or taken from work that does not use them."""

import random
from collections import defaultdict
from dataclasses import replace

import msgspec
import pytest

from hostd.errors import NoCapacityError
from hostd.model.shares import ShareRule
from hostd.scheduler.request import Tier
from hostd.scheduler.rules import Rules
from tests.fakes.unlike_hosts import A100, H100, UnlikeHosts, host

WHOLE = ["ANY:1"]


def gib(number, kind="ANY", count=1):
    return [f"{kind}:{count}@{number * 1024}"]


def sharing(name, *models, size=40):
    plain = host(name, *models)
    gpus = (msgspec.structs.replace(each, memory_mib=size * 1024) for each in plain.capacity.gpus)
    return replace(plain, capacity=plain.capacity._replace(gpus=tuple(gpus)))


def gpus_of(lab, name):
    return [gpu for key in lab.containers(name) for gpu in lab.ledger.allocations[key].held.gpus]


def test_parts_are_packed_on_the_fewest_gpus_of_all_hosts():
    lab = UnlikeHosts(sharing("a", A100, A100), sharing("b", A100, A100))
    lab.submit("tens", gpu=gib(10), copies=5)
    assert gpus_of(lab, "tens") == ["a/0"] * 4 + ["a/1"]
    lab.submit("large", gpu=gib(35))
    lab.submit("small", gpu=gib(5))
    assert gpus_of(lab, "small") == gpus_of(lab, "large") == ["b/0"], "where it leaves the least"
    lab.submit("pair", gpu=gib(30, count=2))
    assert lab.waiting == ["pair"]
    lab.end("large")
    assert gpus_of(lab, "pair") == ["b/0", "b/1"]


def test_whole_and_shared_never_mix_and_small_work_does_not_starve_the_whole():
    lab = UnlikeHosts(sharing("a", A100))
    lab.submit("first", gpu=gib(1))
    lab.submit("whole", gpu=WHOLE)
    lab.submit("second", gpu=gib(1))
    assert lab.waiting == ["whole", "second"]
    lab.end("first")
    assert lab.reason("second").startswith("it needs 1 GiB of 1 GPU; a has 0 of 1 GPUs free")
    lab.end("whole")
    lab.submit("all", gpu=gib(40))
    assert "at most 39 GiB of a shared one free" in lab.reason("all")


def test_what_cannot_be_shared_is_refused():
    lab = UnlikeHosts(sharing("new", A100), host("old", H100))
    for wish in (gib(41), gib(1, "H100")):
        with pytest.raises(NoCapacityError, match=f"40 GiB of {A100}, nothing of {H100} can be"):
            lab.allocator.check_possible(lab.request("x", gpu=wish))
    lab.submit("parts", gpu=gib(30), copies=2)
    assert lab.hosts_of("parts") == ["new"]


def test_a_part_counts_by_its_fraction_also_for_a_new_leader():
    lab = UnlikeHosts(sharing("a", A100, A100, size=60))
    lab.allocator.set_rules(Rules(users={"ada": ShareRule(gpus_max=1)}))
    lab.submit("sixths", gpu=gib(10), copies=7)
    assert len(lab.containers("sixths")) == 6
    assert "ada holds 1 and has a cap of 1" in lab.reason("sixths")
    assert lab.ledger.held["ada"] == pytest.approx(0.5, abs=1e-4)
    heir = UnlikeHosts(sharing("a", A100, A100, size=60))
    held = [each.held for each in lab.ledger.allocations.values()]
    heir.allocator.reconcile("a", held[:3], asked_us=0)
    assert heir.ledger.gpus_held["ada"] == pytest.approx(0.5, abs=1e-4)
    heir.submit("next", gpu=gib(30), copies=2)
    assert gpus_of(heir, "next") == ["a/0", "a/1"]


def test_borrowed_parts_make_way_although_what_is_free_adds_up_to_a_gpu():
    lab = UnlikeHosts(sharing("a", *[A100] * 4))
    lab.submit("parts", gpu=gib(28), copies=4, is_preemptible=True)
    lab.timers.advance(700)
    lab.submit("whole", gpu=WHOLE, owner="bob", copies=2)
    assert len(lab.reclaimed) == 1
    lab.end(*lab.reclaimed)
    assert lab.containers("whole")


def test_a_withheld_gpu_is_waited_for_also_after_its_holder_has_ended():
    lab = UnlikeHosts(sharing("a", A100, A100))
    lab.submit("part", gpu=gib(1))
    lab.change("a", withheld=frozenset({"a/0"}))
    lab.submit("both", gpu=["ANY:2"])
    lab.end("part")
    assert "a has 1 of 2 GPUs free, and 1 out of use" in lab.reason("both")
    lab.submit("one", gpu=gib(1))
    assert gpus_of(lab, "one") == ["a/1"], "nothing is reserved for what waits for a repair"
    lab.end("one")
    lab.change("a", withheld=frozenset())
    assert gpus_of(lab, "both") == ["a/0", "a/1"]


@pytest.mark.parametrize(
    ("taker", "ends"),
    [
        ({"gpu": WHOLE, "owner": "bob"}, True),
        ({"gpu": gib(1)}, True),
        ({"gpu": ["ANY:2"], "owner": "bob"}, False),
        ({"cpu": 8, "owner": "bob"}, False),
        ({"gpu": WHOLE, "owner": "bob", "work_class": "scavenger"}, False),
        ({"gpu": WHOLE, "tier": Tier.NESTED}, False),
    ],
)
def test_unused_work_ends_only_for_one_who_then_gets_its_gpu(taker, ends):
    lab, ended = UnlikeHosts(sharing("a", A100, A100)), []
    lab.allocator.on_unused = lambda key, request: ended.append((key, request.id))
    lab.submit("busy", gpu=WHOLE, owner="cleo")
    lab.submit("notebook", kind="sandbox", gpu=WHOLE, cpu=1)
    lab.submit("taker", **taker)
    assert not ended
    lab.allocator.set_unused(lab.containers("notebook"))
    lab.settle()
    lab.allocator.run_pass()
    assert ended == [(lab.containers("notebook")[0], "taker")] * ends


@pytest.mark.parametrize("seed", range(5))
def test_no_gpu_is_ever_overbooked_and_all_work_starts_in_the_end(seed):
    chance = random.Random(seed)
    lab = UnlikeHosts(sharing("a", A100, H100), sharing("b", A100, A100, size=24))
    lab.allocator.set_rules(Rules(preempt_after_s=0))
    wishes = [WHOLE, ["ANY:2"], gib(7), gib(12), gib(24), gib(30, "H100"), gib(9, count=2)]
    for step in range(200):
        if step < 60:
            owner, wish = chance.choice(["ada", "bob"]), chance.choice(wishes)
            lab.submit(f"j{step}", gpu=wish, owner=owner, is_preemptible=True)
        if step in (20, 40):
            lab.change("a", withheld=frozenset({"a/0"} if step == 20 else ()))
        if lab.ledger.allocations and (step >= 60 or chance.random() < 0.6):
            lab.end(chance.choice(sorted(lab.ledger.stopping or lab.ledger.allocations)))
        taken = defaultdict(int)
        for each in lab.ledger.allocations.values():
            for gpu in each.held.gpus:
                size = 1024 * (40 if each.host_id == "a" else 24)
                taken[gpu] += each.held.gpu_memory_mib or size
                assert taken[gpu] <= size
    assert (lab.waiting, lab.ledger.gpus_held, len(lab.starts)) == ([], {}, 60)
