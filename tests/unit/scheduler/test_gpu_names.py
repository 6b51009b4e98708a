"""Names of GPUs that mean other GPUs here."""

from dataclasses import replace

import pytest

from hostd.errors import NoCapacityError
from hostd.scheduler.gpu_names import kinds_meant
from tests.fakes.unlike_hosts import A100, UnlikeHosts, host

RTX, L4 = "NVIDIA GeForce RTX 4090", "NVIDIA L4"


def mean(lab, **names):
    lab.allocator.set_rules(replace(lab.allocator.rules, gpu_names=names))
    lab.settle()


def test_a_name_that_no_host_has_is_refused_until_it_means_something():
    lab = UnlikeHosts(host("a", L4), host("b", RTX, RTX))
    request = lab.request("train", gpu=["H100:2"])
    with pytest.raises(NoCapacityError) as refused:
        lab.allocator.check_possible(request)
    assert "hostctl gpu map" in refused.value.hint
    mean(lab, H100=("L4", "RTX-4090"))
    lab.allocator.check_possible(request)
    assert lab.allocator.submission_notes(request) == ["gpu H100 means L4 or RTX-4090 here"]
    lab.submit("train", gpu=["H100:2"])
    assert [len(each.held.gpus) for each in lab.ledger.allocations.values()] == [2]


def test_work_that_waits_follows_a_new_meaning_and_the_end_of_one():
    lab = UnlikeHosts(host("a", L4), host("b", RTX))
    lab.submit("holder", gpu=["L4:1"])
    mean(lab, H100=("L4",))
    lab.submit("train", gpu=["H100:1"])
    assert lab.allocator.queue.get("train").demand.gpu == ("L4:1",)
    mean(lab)
    assert lab.allocator.queue.get("train").demand.gpu == ("H100:1",)
    mean(lab, H100=("RTX-4090",))
    assert {each.host_id for each in lab.ledger.allocations.values()} == {"a", "b"}


@pytest.mark.parametrize(
    ("means", "kinds"),
    [
        (["24GB"], ("NVIDIA-L4", "NVIDIA-GEFORCE-RTX-4090", "NVIDIA-A100-SXM4-80GB")),
        (["48GB", "ANY"], ("NVIDIA-A100-SXM4-80GB", "ANY")),
        (["141GB"], ("141GB",)),
    ],
)
def test_an_amount_of_memory_means_the_models_with_that_much_smallest_first(means, kinds):
    assert kinds_meant(means, {RTX: 23.99, A100: 0.0, L4: 22.5, "Tesla T4": 15.0}) == kinds
