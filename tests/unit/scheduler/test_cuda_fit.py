"""Work goes to GPUs on which the CUDA of its image runs, or its owner is warned."""

from dataclasses import replace

import msgspec
import pytest

from hostd.scheduler.request import Constraints, Software
from hostd.scheduler.resources import NOTHING
from hostd.shared.cuda import TORCH, Build, Card, newest_cuda, obstacle, trouble_with_defaults
from tests.fakes.unlike_hosts import UnlikeHosts, host

OLD = Card("NVIDIA H100", "570.10", "12.8", "9.0")
NEW = Card("NVIDIA H100", "580.65", "13.0", "9.0")
VOLTA = Card("Tesla V100", "580.65", "13.0", "7.0")
BLACKWELL = Card("NVIDIA GeForce RTX 5090", "570.10", "12.8", "12.0")
CU130 = Build(TORCH, (13, 0), "2.14.1", ("torchvision==0.29.1",))
AMPERE = Card("NVIDIA A100", "580.65", "13.0", "8.0")
ADA = Card("NVIDIA L4", "580.65", "13.0", "8.9")
PASCAL = Card("Tesla P100", "580.65", "13.0", "6.0")
KEPLER = Card("Tesla K80", "470.82", "11.4", "3.7")
IMAGE = Software(("im-1",), "")
JOB = {"gpu": ["ANY:1"], "image": "im-1"}


def compiled(*architectures):
    return Build(TORCH, (12, 9), "2.13.0", architectures=architectures)


def with_cards(name, *cards):
    plain = host(name, *(each.model for each in cards))
    pairs = zip(plain.capacity.gpus, cards, strict=True)
    gpus = tuple(msgspec.structs.replace(gpu, **card._asdict()) for gpu, card in pairs)
    return replace(plain, capacity=plain.capacity._replace(gpus=gpus))


def lab_of(build=CU130, **hosts):
    lab = UnlikeHosts(*(with_cards(name, *cards) for name, cards in hosts.items()))
    lab.allocator.set_cuda_build(IMAGE, build)
    return lab


def notes(lab, **fields):
    return " ".join(lab.allocator.cuda_notes(lab.request("train", **JOB, **fields)))


@pytest.mark.parametrize(
    ("build", "card", "runs"),
    [
        (CU130, OLD, False),
        (CU130, NEW, True),
        (CU130, VOLTA, False),
        (CU130, OLD._replace(cuda_version=""), False),
        (CU130, Card("NVIDIA H100", "", "", ""), True),
        (CU130, Card("x", "9" * 5_000, "new", "²"), True),
        (CU130._replace(compat_driver=580), OLD, True),
        (CU130._replace(compat_driver=575), OLD, False),
        (CU130._replace(compat_driver=580), BLACKWELL, False),
        (Build(TORCH, (12, 9), "2.13.0"), OLD, True),
        (Build(TORCH, (12, 8), "2.10.0"), VOLTA, True),
        (Build(TORCH, (12, 8), "2.11.0"), VOLTA, False),
        (Build(TORCH, (12, 6), "2.13.0"), BLACKWELL, False),
        (Build("libraries", (12, 6)), BLACKWELL, True),
        (Build(TORCH, (11, 7), "2.0.1"), NEW, False),
        (Build(TORCH, (11, 7), "2.0.1"), ADA, True),
        (Build(TORCH, (11, 8), "2.0.1"), NEW, True),
        (Build(TORCH, (10, 2), "1.12.1"), AMPERE, False),
        (Build(TORCH, (10, 2), "1.12.1"), VOLTA, True),
        (Build(TORCH, (12, 8), "2.7.1"), VOLTA, False),
        (Build(TORCH, (12, 8), "2.8.0"), PASCAL, False),
        (Build(TORCH, (12, 6), "2.8.0"), PASCAL, True),
        (Build("libraries", (12, 0), compat_driver=525), KEPLER, False),
        (compiled("sm_60"), PASCAL, True),
        (compiled("sm_80"), ADA, True),
        (compiled("sm_86"), AMPERE, False),
        (compiled("sm_80"), NEW, False),
        (compiled("sm_80", "compute_80"), NEW, True),
        (compiled("sm_80", "compute_80"), OLD, False),
        (compiled("sm_80", "compute_80")._replace(compat_driver=575), OLD, True),
        (compiled("sm_80", "compute_50"), NEW, False),
        (compiled("sm_90a"), OLD, True),
        (compiled("sm_100a"), NEW._replace(compute_capability="10.3"), False),
        (compiled("sm_100f"), NEW._replace(compute_capability="10.3"), True),
    ],
)
def test_what_runs_where(build, card, runs):
    assert (not obstacle(build, card)) == runs


def test_a_newer_driver_is_not_advised_for_a_card_that_is_too_old():
    assert trouble_with_defaults(VOLTA)[1].startswith("use pip install torch==2.13.0+cu126")


@pytest.mark.parametrize("kind", ["job", "function", "sandbox", "shell"])
def test_work_waits_for_a_suitable_host_and_leaves_the_other_to_others(kind):
    lab = lab_of(a=[OLD], b=[NEW])
    lab.submit("first", kind=kind, **JOB)
    lab.submit("second", kind=kind, **JOB)
    lab.submit("plain", gpu=["ANY:1"])
    assert lab.hosts_of("first") == ["b"]
    assert "cannot run on a (driver 570.10 runs only CUDA 12 and older)" in lab.reason("second")
    assert lab.hosts_of("plain") == ["a"]


def test_a_workspace_goes_where_it_can_borrow_a_suitable_gpu():
    lab = lab_of(a=[OLD], b=[NEW])
    lab.submit("dev", kind="workspace", image="im-1")
    assert lab.hosts_of("dev") == ["b"]


def test_a_host_with_two_models_gives_only_the_suitable_one():
    lab = lab_of(a=[VOLTA, NEW, NEW])
    lab.submit("train", copies=3, **JOB)
    assert {e.held.gpus for e in lab.ledger.allocations.values()} == {("a/1",), ("a/2",)}


def test_waiting_work_follows_an_upgrade_of_the_driver():
    lab = lab_of(a=[OLD], b=[NEW])
    lab.submit("train", copies=2, **JOB)
    lab.change("a", capacity=with_cards("a", NEW).capacity)
    assert lab.hosts_of("train") == ["b", "a"]


def test_a_new_leader_waits_until_it_has_heard_from_all_hosts():
    lab = lab_of(a=[OLD], b=[])
    lab.change("b", capacity=NOTHING, closed="not heard from yet")
    lab.submit("train", **JOB)
    assert "b is not heard from yet" in lab.reason("train")
    lab.change("b", capacity=with_cards("b", NEW).capacity, closed="")
    assert lab.hosts_of("train") == ["b"]


def test_work_waits_until_its_image_is_read():
    lab, asked = UnlikeHosts(with_cards("a", OLD), with_cards("b", NEW)), []
    lab.allocator.cuda_fit.on_unread = asked.append
    lab.submit("train", **JOB)
    assert asked == [IMAGE]
    lab.allocator.set_cuda_build(IMAGE, CU130)
    lab.settle()
    assert lab.hosts_of("train") == ["b"]


@pytest.mark.parametrize("fields", [{"count": 2}, {"constraints": Constraints(hosts=("a",))}])
def test_work_that_needs_an_unsuitable_host_is_warned_and_runs(fields):
    lab = lab_of(a=[OLD], b=[NEW])
    assert notes(lab).endswith("so it takes only the other GPUs")
    assert notes(lab, **fields).startswith("warning: ")
    lab.submit("train", **JOB, **fields)
    assert "a" in lab.hosts_of("train")


@pytest.mark.parametrize(
    ("build", "card", "line"),
    [
        (CU130, OLD, "pip install torch==2.14.1+cu126 torchvision==0.29.1+cu126 --extra-index-url"),
        (CU130, BLACKWELL, "pip install torch==2.13.0+cu129 torchvision --extra-index-url"),
        (Build(TORCH, (11, 7), "2.0.1"), NEW, "pip install torch==2.0.1+cu118"),
        (Build(TORCH, (10, 2), "1.12.1"), AMPERE, "pip install torch==1.12.1+cu113"),
        (compiled("compute_80"), OLD, "ask an admin for a driver for CUDA 12.9"),
        (Build(TORCH, (), "2.13.0"), NEW, "pip install torch==2.13.0+cu130"),
        (Build("libraries", (13, 1)), OLD, "for CUDA 12, or ask an admin for driver 580 or newer"),
    ],
)
def test_the_warning_has_the_line_that_mends_it(build, card, line):
    assert line in notes(lab_of(build, a=[card]))


def test_a_suitable_lab_says_nothing():
    assert notes(lab_of(a=[NEW])) == ""


@pytest.mark.parametrize(
    ("cards", "version"),
    [([], ""), ([NEW], "13.0"), ([NEW, VOLTA], "12.9"), ([OLD, VOLTA], "12.8")],
)
def test_the_labs_cuda_suits_its_cards_and_its_drivers(cards, version):
    assert newest_cuda(cards) == version
