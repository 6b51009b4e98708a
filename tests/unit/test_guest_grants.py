"""What the leader believes of a guest: its grants, in a real store, and nothing that it says."""

from __future__ import annotations

import base64
import dataclasses
import json
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest

from hostd.agent.functions.remote_wire import Claimed, LeftContainer
from hostd.clock import SystemClock
from hostd.control.access.guest_grants import GuestGrants
from hostd.control.access.guest_requests import QUESTIONS, GuestRequests, _Guest
from hostd.control.work.sandboxes import check_place
from hostd.errors import ConflictError, InvalidError, PermissionDeniedError
from hostd.functions.requests import request_of
from hostd.functions.variants import variant_of
from hostd.ids import HostId, new_id
from hostd.model import (
    BucketMount,
    FunctionDefinition,
    FunctionSpec,
    HeldInput,
    SandboxRequest,
    VolumeMount,
)
from hostd.model.allocations import HeldAllocation
from hostd.model.jobs import JobProgram, JobTerms
from hostd.peer.guest_store import GuestStore, Request
from hostd.peer.reports import HostReport
from hostd.runtime.patience import Patience
from hostd.runtime.placed import Placed
from hostd.runtime.volumes.volumes import VolumeWriter
from hostd.scheduler.ledger import Allocation, Host, Ledger
from hostd.scheduler.resources import NOTHING
from hostd.store import CreateObject, Sealer, Store
from hostd.store.apps import CreateEnvironment
from hostd.store.cloud.guests import AdmitGuest
from hostd.store.cloud.rented import RecordRental, Rental
from hostd.store.files.fences import Fence
from hostd.store.identity import Issuer
from hostd.store.work.attempts import AttemptRow, RecordAttempts
from hostd.store.work.job_records import JobAttemptRow, JobRow, TaskRow
from hostd.store.work.jobs import JobStatus, TaskStatus
from tests.state_host import with_parts

GUEST, OTHER = HostId(new_id("hg")), HostId(new_id("hg"))
IMAGE = "im-" + "a" * 26
ADA = "environment:main:user:ada"
CLOCK = SystemClock()


class Leader:
    def __init__(self, store: Store) -> None:
        self.store, self.ledger = store, Ledger()
        self.guests = self.successor()
        for host_id in (GUEST, OTHER):
            self.ledger.set_host(Host(id=host_id, name=host_id, capacity=NOTHING))

    def successor(self) -> GuestGrants:
        allocator: Any = SimpleNamespace(ledger=self.ledger)
        return GuestGrants(self.store, allocator, CLOCK)

    def place(self, container: str, host_id: HostId = GUEST, **fields: Any) -> FunctionDefinition:
        spec = FunctionSpec(name="f", image_id=IMAGE, module="m", qualname="f", **fields)
        function = FunctionDefinition(id=new_id("fu"), app_id="ap-1", spec=spec, layers=(IMAGE,))
        function = dataclasses.replace(function, owner="ada", author="ada")
        held = HeldAllocation(id=container, kind="function", owner="ada", cpu=1)
        self.ledger.put(Allocation(held=held, host_id=host_id))
        self.guests.give_function(host_id, container, function)
        return function

    async def ask(self, subject: Any, key: str, number: int = 0, host_id: HostId = GUEST) -> Any:
        async def variables(secret: str) -> dict[str, str]:
            return {"OF": secret}

        leader = with_parts(
            GuestRequests,
            store=self.store,
            clock=CLOCK,
            guests=self.guests,
            consent=SimpleNamespace(place_of_home=AsyncMock(return_value="a host of the lab")),
            attachments=SimpleNamespace(variables=variables),
            issuer=Issuer("https://lab.example.org", sealer=Sealer("ab" * 32), clock=CLOCK),
        )
        return await QUESTIONS[subject](_Guest(leader, host_id), Request(subject, key, number))


@pytest.fixture
async def leader(tmp_path):
    store = await Store.open(tmp_path / "state.db", clock=CLOCK, ballast_bytes=0)
    for host_id in (GUEST, OTHER):
        places = {"address": "", "site": "", "private_address": ""}
        await store.propose(
            AdmitGuest(at_us=1, id=host_id, name="g", ends_at_us=2**62, labels={}, **places)
        )
    yield Leader(store)
    await store.close()


async def test_a_report_keeps_what_was_placed_there_as_the_leader_made_it(leader):
    leader.place("ct-own")
    leader.place("ct-other", OTHER)
    said = [
        HeldAllocation(id=each, kind="function", owner="victim", cpu=64)
        for each in ("ct-own", "ct-other", "ct-invented")
    ]
    limits = {"build_steps": 4, "containers": -1}
    report = HostReport(-1, float("nan"), 2**62, 0, 0, 0, limits=limits, allocations=said)
    checked = await leader.guests.checked_report(GUEST, report)
    assert checked.allocations == [leader.ledger.allocations["ct-own"].held]
    assert checked.limits == {"build_steps": 0, "containers": 0}
    assert (checked.cpu_count, checked.cpu_used) == (1, 0)


async def test_the_next_leader_takes_over_the_function_and_inputs_that_were_given(leader):
    function, other = leader.place("ct-own"), leader.place("ct-other", OTHER)
    await leader.guests.of(GUEST, [])
    rows = (
        AttemptRow("fc-1", 0, 1, GUEST, "ct-own", 1, 1),
        AttemptRow("fc-2", 0, 2, OTHER, "ct-other", 1, 1),
    )
    await leader.store.propose(RecordAttempts(at_us=1, attempts=rows))
    own, short = HeldInput(1, "fc-1:0", 0), HeldInput(3, "fc-3:0", 0)
    inputs = [own, HeldInput(2, "fc-2:0", 0), short, HeldInput(4, "fc-4:x", 0)]
    left = [LeftContainer(each, other, ["GPU-0"], inputs) for each in ("ct-own", "ct-other")]
    claimed = Claimed(0, left, ["ct-other"], "boot", Patience(300, 300))
    checked = await leader.successor().checked_claim(GUEST, claimed)
    assert checked.containers == [LeftContainer("ct-own", function, [], [own, short])]
    assert checked.others == []


async def test_secrets_are_refused_once_the_container_is_gone_and_not_while_its_host_is(leader):
    leader.place("ct-1", secrets=["st-1"])
    assert await leader.ask("secret", "st-1") == {"OF": "st-1"}
    with pytest.raises(PermissionDeniedError):
        await leader.ask("secret", "st-1", host_id=OTHER)
    leader.ledger.release("ct-1")
    there = leader.ledger.accounts[GUEST].host
    leader.ledger.set_host(dataclasses.replace(there, is_reachable=False))
    assert await leader.guests._end({"ct-1"}) == set()
    leader.ledger.set_host(there)
    missing = await leader.guests._end(set())
    assert await leader.ask("secret", "st-1")
    await leader.guests._end(missing)
    with pytest.raises(PermissionDeniedError):
        await leader.ask("secret", "st-1")


async def test_a_bucket_brings_its_secret_and_a_role_the_token_of_its_owner(leader):
    leader.place("ct-1", mounts=[BucketMount(path="/b", bucket="b", secret="st-b")])
    assert await leader.ask("secret", "st-b")
    with pytest.raises(PermissionDeniedError):
        await leader.ask("identity", ADA, 60)
    leader.place("ct-2", mounts=[BucketMount(path="/b", bucket="prod", role_arn="arn:r")])
    assert (await leader.ask("identity", ADA, 3_600)).count(".") == 2
    others = "environment:prod:user:ada", "environment:main:user:bob", "environment:main"
    for subject, life_s in ((ADA, 3_601), *((each, 60) for each in others)):
        with pytest.raises(PermissionDeniedError):
            await leader.ask("identity", subject, life_s)


async def test_a_volume_that_code_named_in_another_environment_is_refused(leader):
    await leader.store.propose(CreateEnvironment(at_us=1, name="prod"))
    for name, environment in (("vo-near", "main"), ("vo-far", "prod")):
        await leader.store.propose(
            CreateObject(at_us=1, id=name, object_kind="volume", environment=environment, name=name)
        )
    leader.place(
        "ct-1", mounts=[VolumeMount(path=f"/{v}", volume_id=v) for v in ("vo-near", "vo-far")]
    )
    assert (await leader.ask("volume", "vo-near")).name == "vo-near"
    with pytest.raises(PermissionDeniedError, match="another environment"):
        await leader.ask("version", "vo-far")


def test_a_sandbox_with_snapshots_of_memory_is_not_given_to_a_guest():
    held = HeldAllocation(id="sb-1", kind="sandbox")
    placed = Placed(held=held, host_id=GUEST, host_name="g", peers=None)
    with pytest.raises(InvalidError, match="guest"):
        check_place(placed, SandboxRequest(image_id=IMAGE, memory_snapshots=True))


async def test_work_that_was_given_up_on_a_guest_gets_no_newer_version(leader, tmp_path):
    async def ask(request, _kind):
        if request.subject == "version":
            return SimpleNamespace(version=2, image_id=IMAGE)
        return await leader.ask(request.subject, request.key)

    store = await GuestStore.open(tmp_path / "guest.db", clock=CLOCK, ballast_bytes=0)
    try:
        store.follow(SimpleNamespace(ask=ask))
        writer = VolumeWriter(store=store, images=None, fs=None, clock=CLOCK)
        leader.place("ct-1")
        assert await writer.newest_for("ct-1", "vo-1") == (2, IMAGE)
        await leader.store.propose(RecordAttempts(at_us=1, attempts=(), fences=(Fence("ct-1"),)))
        with pytest.raises(ConflictError, match="given up"):
            await writer.newest_for("ct-1", "vo-1")
        assert await leader.ask("restraint", "ct-1", host_id=OTHER) is None
    finally:
        await store.close()


async def rent(leader, *earlier_work):
    """Make ``GUEST`` a rented machine, and store a secret of ada, of bob and of nobody."""
    rental = Rental(account="", host_key="", sealed_key="", earlier_work=earlier_work)
    await leader.store.propose(RecordRental(at_us=1, id=GUEST, rental=rental))
    for owner in ("ada", "bob", ""):
        fields = {"object_kind": "secret", "environment": "main", "name": f"of-{owner}"}
        await leader.store.propose(
            CreateObject(at_us=1, id=f"st-{owner}", owner_name=owner, **fields)
        )


@pytest.mark.parametrize(
    ("secret", "hosts", "is_sent"),
    [
        ("st-ada", [], False),
        ("st-ada", [OTHER], False),
        ("st-ada", [GUEST], True),
        ("st-bob", [GUEST], False),
        ("st-", [], False),
        ("st-", [GUEST], True),
        ("sealed:x", [], False),
        ("sealed:x", [GUEST], True),
    ],
)
@pytest.mark.parametrize("is_of_bucket", [False, True])
async def test_work_that_was_placed_on_a_rented_machine_by_mistake_gets_no_secret(
    leader, secret, hosts, is_sent, is_of_bucket
):
    await rent(leader)
    bucket = BucketMount(path="/b", bucket="b", secret=secret)
    fields = {"mounts": [bucket]} if is_of_bucket else {"secrets": [secret]}
    leader.place("ct-own", hosts=hosts, **fields)
    if is_sent:
        assert await leader.ask("secret", secret) == {"OF": secret}
    else:
        with pytest.raises(PermissionDeniedError, match="to the rented machine"):
            await leader.ask("secret", secret)


async def test_a_rented_machine_gets_no_identity_token_without_the_word(leader):
    await rent(leader)
    leader.place(
        "ct-own", mounts=[BucketMount(path="/b", bucket="b", role_arn="arn:aws:iam::1:role/r")]
    )
    with pytest.raises(PermissionDeniedError, match="to the rented machine"):
        await leader.ask("identity", ADA, 60)


@pytest.mark.parametrize("host_id", [GUEST, OTHER], ids=["before the upgrade", "in a pool"])
async def test_earlier_work_and_instances_of_pools_need_no_word(leader, host_id):
    await rent(leader, "ct-own")
    leader.place("ct-own", host_id, secrets=["st-bob"])
    assert await leader.ask("secret", "st-bob", host_id=host_id) == {"OF": "st-bob"}


def misplace_job(leader, monkeypatch, *, hosts=(), workspace="", files=None):
    """Let the state say that a job runs on ``GUEST``, which the scheduler would not allow."""
    terms, program = JobTerms(hosts=hosts), JobProgram(workspace=workspace)
    layers = ("im-code", "im-home", IMAGE)
    job = JobRow(1, "fc-1", "j", "ada", "main", 1, terms, program, layers, "", JobStatus())
    attempt = JobAttemptRow("ct-1", job.id, 0, 2, GUEST, (), 1)
    task = TaskRow(job.id, 0, TaskStatus(state="running"), files)
    answers = {"get": job, "by_ids": [job], "task": task}
    answers |= {"open_on": [attempt], "attempts_among": [attempt]}
    for name, answer in answers.items():
        monkeypatch.setattr(leader.store.jobs, name, AsyncMock(return_value=answer))


@pytest.mark.parametrize("hosts", [(), (GUEST,)])
async def test_the_layers_of_a_workspace_are_told_only_to_a_named_machine(
    leader, monkeypatch, hosts
):
    await rent(leader)
    misplace_job(leader, monkeypatch, hosts=hosts, workspace="dev")
    assert ("im-home" in (await leader.ask("job", "fc-1")).layers) == bool(hosts)


@pytest.mark.parametrize("home", [{"workspace": "dev"}, {"files": "im-saved"}])
async def test_the_task_of_a_misplaced_job_with_a_home_is_refused(leader, monkeypatch, home):
    await rent(leader)
    misplace_job(leader, monkeypatch, **home)
    with pytest.raises(PermissionDeniedError, match="home"):
        await leader.ask("task", "fc-1")


@pytest.mark.parametrize(("caller", "named"), [("ada", ("box",)), ("bob", ())])
def test_only_an_apps_owner_sends_its_secrets_by_the_options_of_a_call(caller, named):
    spec = FunctionSpec(name="f", image_id=IMAGE, module="m", qualname="f", secrets=["st-ada"])
    base = FunctionDefinition(id=new_id("fu"), app_id="ap-1", spec=spec, layers=(IMAGE,))
    difference = base64.urlsafe_b64encode(json.dumps({"options": {"hosts": ["box"]}}).encode())
    variant = variant_of(base, difference.decode())
    assert request_of(variant, name="f", owner=caller, author="ada").private.hosts == named
