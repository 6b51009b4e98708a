"""Jobs go where their volumes are, and take no GPU while those travel."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from hostd.functions.requests import request_of
from hostd.model import FunctionSpec, VolumeMount
from hostd.model.staging import Presence
from hostd.scheduler.forecast import Future
from hostd.scheduler.locality import Whereabouts
from hostd.scheduler.request import Constraints, VolumeUse
from tests.fakes.unlike_hosts import A100, UnlikeHosts, host

DATA = VolumeUse("vo-data")
GPU = ["ANY:1"]
PRESENT = Presence("present")
ABSENT = Presence("absent", 3 << 30, 150_000)
FETCHING = Presence("fetching", 3 << 30, 150_000, bytes_per_s=32 << 20)
NO_ROOM = Presence("no_room", 3 << 30, 150_000, problem="3 GiB are missing")


class Lab(UnlikeHosts):
    """Host ``one`` leads and has the smaller id, so it wins unless volumes decide."""

    def __init__(self, gpus=1, **presences):
        models = [A100] * gpus
        super().__init__(host("one", *models, is_leader=True), host("two", *models))
        self.ledger.volumes[DATA] = Whereabouts(self.clock.wall_us())
        self.say(**presences)

    def say(self, **presences):
        self.allocator.note_presence(DATA, presences)
        self.settle()

    def train(self, name="train", **fields):
        self.submit(name, **{"gpu": GPU, "volumes": (DATA,), **fields})

    def wait(self, seconds):
        self.timers.advance(seconds)
        self.allocator.tick()
        self.settle()


def on(name):
    return Constraints(hosts=(name,))


@pytest.mark.parametrize("gpu", [GPU, []])
@pytest.mark.parametrize("other", [ABSENT, NO_ROOM, Presence("failed")])
def test_the_host_that_has_the_volume_wins(gpu, other):
    lab = Lab(one=other, two=PRESENT)
    lab.train(gpu=gpu)
    assert lab.hosts_of("train") == ["two"]


def test_a_few_missing_files_decide_nothing():
    lab = Lab(one=Presence("absent", 100_000, 5), two=PRESENT)
    lab.train()
    assert lab.hosts_of("train") == ["one"]


def test_the_gpu_serves_others_while_the_volume_travels():
    lab = Lab(one=PRESENT, two=FETCHING)
    lab.train(constraints=on("two"))
    lab.wait(3)
    assert lab.allocator.awaiting_data == {"train": ["two"]}
    assert lab.allocator.waiting("train").cause == "data"
    assert lab.reason("train") == (
        "its volumes are being fetched to two: 3 GiB in 150,000 files left, about 1m36s;"
        " it takes no GPU until they are there, for at most 10m more"
    )
    lab.submit("quick", gpu=GPU, constraints=on("two"))  # Of the same owner and shape.
    lab.wait(1)
    assert (lab.hosts_of("quick"), lab.waiting) == (["two"], ["train"])
    assert lab.reason("train").endswith("150,000 files left, about 1m36s")
    lab.end("quick")
    assert lab.waiting == ["train"]
    lab.say(two=PRESENT)
    assert lab.hosts_of("train") == ["two"]


@pytest.mark.parametrize("first", [{}, {"two": FETCHING}])
def test_a_check_or_a_short_transfer_does_not_cost_a_job_its_turn(first):
    lab = Lab(one=PRESENT, **first)
    lab.train(constraints=on("two"))
    lab.submit("later", gpu=GPU, constraints=on("two"))
    assert lab.waiting == ["train", "later"]
    lab.say(two=PRESENT)
    assert (lab.hosts_of("train"), lab.waiting) == (["two"], ["later"])


@pytest.mark.parametrize(("gpu", "seconds"), [([], 2), (GPU, 30)])
def test_a_host_that_does_not_answer_holds_nobody_up_for_long(gpu, seconds):
    lab = Lab()
    lab.train(gpu=gpu)
    assert lab.reason("train") == "the hosts are being asked which of them has its volumes"
    lab.wait(seconds)
    assert lab.waiting == []


def test_the_wait_for_a_volume_has_a_bound():
    lab = Lab(one=FETCHING, two=ABSENT)
    lab.train()
    lab.wait(590)
    assert lab.waiting == ["train"]
    lab.wait(10)
    assert lab.waiting == []


@pytest.mark.parametrize(
    ("fields", "presence"),
    [
        ({"gpu": []}, ABSENT),
        ({"work_class": "urgent"}, ABSENT),
        ({}, NO_ROOM),
        ({}, Presence("failed", 3 << 30, 150_000, problem="no other host has it")),
    ],
)
def test_a_job_starts_at_once_when_waiting_would_gain_nothing(fields, presence):
    lab = Lab(one=presence, two=presence)
    lab.train(**fields)
    assert lab.waiting == []


def test_a_host_with_room_for_the_volume_is_waited_for_rather_than_one_without():
    lab = Lab(one=NO_ROOM, two=ABSENT)
    lab.train()
    assert lab.allocator.awaiting_data == {"train": ["two"]}


def test_a_job_turns_to_another_host_when_its_own_is_lost():
    lab = Lab(one=ABSENT, two=Presence("fetching", 1 << 30, 50_000))
    lab.train()
    assert lab.allocator.awaiting_data == {"train": ["two"]}
    lab.change("two", closed="not connected", is_reachable=False)
    assert lab.allocator.awaiting_data == {"train": ["one"]}
    lab.allocator.withdraw("train")
    assert lab.allocator.awaiting_data == {}


def test_an_array_starts_where_the_volume_is_and_waits_for_it_elsewhere():
    lab = Lab(gpus=2, one=ABSENT, two=PRESENT)
    lab.train(copies=100_000)
    lab.wait(3)
    assert (lab.hosts_of("train"), lab.allocator.awaiting_data) == (["two"] * 2, {"train": ["one"]})
    lab.say(one=PRESENT)
    assert lab.hosts_of("train") == ["two", "two", "one", "one"]


def test_a_gang_waits_until_all_its_hosts_have_the_volume():
    lab = Lab(one=PRESENT, two=FETCHING)
    lab.train(count=2)
    assert lab.containers("train") == []
    lab.say(two=PRESENT)
    assert sorted(lab.hosts_of("train")) == ["one", "two"]


def test_the_forecast_names_the_host_that_is_free_first():
    lab = Lab(one=PRESENT, two=ABSENT)
    lab.submit("long", gpu=GPU, constraints=on("one"), time_limit_s=7_200)
    lab.submit("short", gpu=GPU, constraints=on("two"), time_limit_s=60)
    lab.train()
    assert Future(lab.allocator.snapshot()).run(lambda: True)["train"].hosts == ("two",)


def test_the_setting_turns_waiting_off():
    lab = Lab(one=ABSENT, two=ABSENT)
    lab.allocator.set_rules(replace(lab.allocator.rules, data_wait_s=0))
    lab.train()
    assert lab.waiting == []


def wake_model(lab, **fields):
    spec = FunctionSpec(
        name="serve",
        image_id="im-0",
        env={"HOSTD_MODEL_NAME": "chat"},
        mounts=[VolumeMount(path="/model", volume_id=DATA.volume_id)],
    )
    function = SimpleNamespace(
        id="fu-0", app_id="ap-0", spec=spec, layers=["im-0"], difference=None
    )
    request = request_of(function, name="chat")
    lab.train("chat", kind=request.kind, volumes=request.volumes, **fields)


def test_a_model_wakes_where_its_weights_are():
    lab = Lab()
    wake_model(lab)
    lab.say(one=ABSENT, two=PRESENT)
    assert lab.hosts_of("chat") == ["two"]


def test_a_model_does_not_wait_for_a_transfer():
    lab = Lab(one=ABSENT, two=PRESENT)
    wake_model(lab, constraints=on("one"))
    assert lab.hosts_of("chat") == ["one"]
