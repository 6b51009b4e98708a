"""The contract of a provider, for EC2 and GCE alike, against their stand-ins."""

import json
import shutil
import subprocess
import sys
from contextlib import AsyncExitStack

import pytest
from msgspec.structs import replace

from hostd.clock import SystemClock
from hostd.cloud.providers.gcp import gcp
from hostd.cloud.providers.policy import policy
from hostd.cloud.providers.provider import CloudError
from hostd.cloud.providers.providers import open_provider
from hostd.ids import new_id
from hostd.model.cloud import Instance, LaunchRequest, MachineType
from hostd.scheduler.gpus import is_kind
from tests.fakes.clouds import fake_cloud

CLUSTER = new_id("cl")
GOOGLES_CLIENT = "google-api-python-client==2.190.0"
"""It describes the channel v1, which hostd uses. The newest releases describe a dated version."""
CHECKED_GCP = pytest.param("gcp-checked", marks=pytest.mark.long)
"""This stand-in fails on each request or answer that Google's description of the API rules out."""
only_aws = pytest.mark.parametrize("cloud", ["aws"], indirect=True)
long_on_aws = pytest.mark.parametrize(
    "cloud", [pytest.param("aws", marks=pytest.mark.long), "gcp", CHECKED_GCP], indirect=True
)
only_gcp = pytest.mark.parametrize("cloud", ["gcp", CHECKED_GCP], indirect=True)


@pytest.fixture(scope="module")
def gce_discovery(tmp_path_factory):
    """Google's description of the API, which is a part of its client library."""
    target = tmp_path_factory.mktemp("google")
    install = [sys.executable, "-m", "pip", "install", "-q", "--no-deps", "--no-compile"]
    subprocess.run([*install, "--target", target, GOOGLES_CLIENT], check=True)
    (document,) = target.rglob("compute.v1.json")
    yield json.loads(document.read_text())
    shutil.rmtree(target)


@pytest.fixture(params=["aws", "gcp", CHECKED_GCP])
def cloud(request, monkeypatch):
    monkeypatch.setenv("HOSTD_TEST_TIME_SCALE", "0.02")
    provider, _, is_checked = request.param.partition("-")
    with fake_cloud(provider) as cloud:
        if is_checked:
            cloud.discovery = request.getfixturevalue("gce_discovery")
        yield cloud


@pytest.fixture
async def connect(cloud):
    async with AsyncExitStack() as stack:

        async def connect(cluster=CLUSTER, credentials=None, **changes):
            credentials = credentials or cloud.credentials
            provider = await open_provider(
                cloud.pool(**changes), cluster, credentials, SystemClock()
            )
            stack.push_async_callback(provider.close)
            return provider

        yield connect


def wish(offer, **changes):
    fields = {
        "id": new_id("la"),
        "cluster": CLUSTER,
        "pool": "My.pool",
        "offer": offer,
        "disk_gib": 50,
    }
    fields |= {"firewall": "", "lifetime_s": 3_600, "user_data": "#!/bin/sh\necho ü\n"}
    return LaunchRequest(**fields | changes)


def priced(*names):
    return tuple(MachineType(name=name, price=0.9) for name in names)


async def refusal(call):
    with pytest.raises(CloudError) as raised:
        await call
    return raised.value


async def problems(provider, level="error"):
    return " ".join(
        f"{each.text}; {each.hint}" for each in await provider.check() if each.level == level
    )


async def test_an_instance_lives_and_ends_with_the_rights_that_policy_prints(cloud, connect):
    cloud.allow_only(policy(cloud.provider, with_setup=True))
    firewall = await (await connect()).open_firewall()
    cloud.allow_only(policy(cloud.provider, with_setup=False))
    ended = []
    cloud.on_launch, cloud.on_terminate = lambda *_: ("203.0.113.5", "10.0.0.5"), ended.append
    provider = await connect(firewall=firewall)
    assert {each.level for each in await provider.check()} == {"ok"}
    assert cloud.machines == []

    request = wish((await provider.offers())[0], firewall=firewall)
    launched = await provider.launch(request)
    (listed,) = await provider.list()
    assert (listed.id, listed.launch_id, listed.pool) == (launched.id, request.id, "My.pool")
    assert (listed.zone, listed.state) == (request.offer.zone, "running")
    assert (listed.public_address, listed.private_address) == ("203.0.113.5", "10.0.0.5")
    assert abs(listed.created_at_us - SystemClock().wall_us()) < 1_800e6
    assert cloud.machine(request.id).user_data == request.user_data
    assert await (await connect(cluster=new_id("cl"))).list() == ()
    cloud.console[request.id] = "x" * 20_000 + "kernel panic"
    assert await provider.console(listed) == cloud.console[request.id][-16_384:]

    for _ in range(3):
        await provider.terminate(listed)
    await provider.terminate(
        Instance(id="i-0123456789abcdef0", launch_id="", pool="", zone=listed.zone, state="running")
    )
    assert (cloud.alive(), ended) == ([], [request.id])
    assert {each.state for each in await provider.list()} <= {"gone"}


@long_on_aws
async def test_offers_tell_size_gpus_image_and_price(cloud, connect):
    offers = await (await connect(types=priced(cloud.type, cloud.gpu_type))).offers()
    plain, gpu = (
        next(each for each in offers if each.type == name) for name in (cloud.type, cloud.gpu_type)
    )
    assert (plain.cpu, plain.memory_mib, plain.gpus, plain.price) == (4, 16_384, 0, 0.9)
    assert (gpu.gpus, is_kind(gpu.gpu_model, "L4"), gpu.gpu_memory_mib > 20_000) == (1, True, True)
    assert plain.image != gpu.image
    assert len({each.zone for each in offers}) > 1
    arm = {"aws": "m7g.large", "gcp": "t2a-standard-2"}[cloud.provider]
    (offer,) = await (await connect(types=priced(arm), zones=(plain.zone,))).offers()
    assert (offer.zone, offer.architecture) == (plain.zone, "aarch64")
    assert offer.image != plain.image


async def test_a_request_whose_answer_was_lost_makes_one_instance(cloud, connect):
    provider = await connect()
    request = wish((await provider.offers())[0])
    cloud.late_listings = 1
    cloud.refuse("unknown")
    assert (await refusal(provider.launch(request))).kind == "unknown"
    assert await provider.list() == ()
    again = await (await connect()).launch(request)
    changed = await provider.launch(replace(request, disk_gib=60))
    assert cloud.alive() == [request.id]
    assert again.id == changed.id == cloud.machine(request.id).id
    await provider.terminate(again)
    await provider.launch(request)
    assert cloud.alive() == []


async def test_each_refusal_has_its_kind_and_the_clouds_words(cloud, connect):
    table = {kind: kind for kind in ("no_capacity", "quota", "throttled", "setup")}
    if cloud.provider == "aws":
        table |= dict.fromkeys(
            (
                "InsufficientHostCapacity",
                "UnfulfillableCapacity",
                "Unsupported",
                "SpotMaxPriceTooLow",
                "InsufficientFreeAddressesInSubnet",
            ),
            "no_capacity",
        )
        table |= {
            "MaxSpotInstanceCountExceeded": "quota",
            "InstanceLimitExceeded": "quota",
            "MaxIOPSLimitExceeded": "quota",
            "NetworkInterfaceLimitExceeded": "quota",
            "InsufficientReservedInstanceCapacity": "no_capacity",
            "PendingVerification": "unverified",
            "InternalError": "unknown",
        }
        table |= {
            "AuthFailure.ServiceLinkedRoleCreationNotPermitted": "setup",
            "InvalidGroup.NotFound": "setup",
        }
    else:
        table |= {
            "ZONE_RESOURCE_POOL_EXHAUSTED_WITH_DETAILS": "no_capacity",
            "UNSUPPORTED_OPERATION": "no_capacity",
        }
        table |= {"RESOURCE_OPERATION_RATE_EXCEEDED": "throttled", "backendError": "unknown"}
    provider = await connect()
    offer = (await provider.offers())[0]
    for fault, kind in table.items():
        cloud.refuse(fault)  # Once: a client that repeats by itself would succeed.
        error = await refusal(provider.launch(request := wish(offer)))
        assert (fault, error.kind) == (fault, kind)
        assert "The stand-in refuses" in error.text
        assert cloud.alive() == []
        if kind == "throttled":
            await provider.terminate(await provider.launch(request))
            assert cloud.machine(request.id).state == "gone"


@long_on_aws
async def test_a_listing_has_all_pages_or_fails(cloud, connect):
    provider = await connect()
    offer = (await provider.offers())[0]
    for _ in range(3):
        await provider.launch(wish(offer))
    cloud.page_size = 2
    assert sorted(each.launch_id for each in await provider.list()) == cloud.alive()
    for cloud.page in (b"<html><body>Log in to the campus network</body></html>", b"{}", b""):
        assert (await refusal(provider.list())).kind == "unknown"
        assert (await refusal(provider.launch(wish(offer)))).kind == "unknown"


@long_on_aws
async def test_an_instance_that_powers_off_or_is_preempted_is_not_taken_for_running(cloud, connect):
    provider = await connect(is_spot=True)
    off, preempted = (wish(offer) for offer in (await provider.offers())[:2])
    for request in (off, preempted):
        await provider.launch(request)
        assert cloud.machine(request.id).is_spot
    cloud.power_off(off.id)
    cloud.preempt(preempted.id)
    states = {each.launch_id: each.state for each in await provider.list()}
    assert states == (
        {off.id: "gone", preempted.id: "gone"} if cloud.provider == "aws" else {off.id: "stopped"}
    )


@long_on_aws
async def test_an_instance_has_no_rights_and_no_disk_that_outlives_it(cloud, connect):
    provider = await connect()
    await provider.launch(request := wish((await provider.offers())[0]))
    sent = cloud.machine(request.id).request
    if cloud.provider == "aws":
        assert not any(key.startswith(("Iam", "KeyName")) for key in sent)
        assert sent["BlockDeviceMapping.1.Ebs.DeleteOnTermination"] == "true"
        assert (
            sent["MetadataOptions.HttpTokens"],
            sent["MetadataOptions.HttpPutResponseHopLimit"],
        ) == ("required", "1")
        assert (
            await refusal(provider.launch(wish(request.offer, user_data="#" * 16_385)))
        ).kind == "setup"
    else:
        assert "serviceAccounts" not in sent
        assert sent["disks"][0]["autoDelete"]
        assert sent["scheduling"]["maxRunDuration"] == {"seconds": "3600"}


@long_on_aws
async def test_the_firewall_follows_the_pool_and_leaves_the_administrators_alone(cloud, connect):
    name = await (await connect()).open_firewall()
    assert cloud.open_ports() == {(7422, "198.51.100.7/32"), (7423, "198.51.100.7/32")}
    moved = await connect(firewall=name, lab_addresses=("192.0.2.0/24",), ssh_port=443)
    assert "firewall" in await problems(moved)
    assert await moved.open_firewall() == await moved.open_firewall() == name
    assert cloud.open_ports() == {(443, "192.0.2.0/24"), (7423, "192.0.2.0/24")}
    assert await problems(moved) == ""
    assert await (await connect(name="other", firewall=name)).open_firewall() == name
    assert cloud.open_ports() == {(443, "192.0.2.0/24"), (7423, "192.0.2.0/24")}


@long_on_aws
async def test_a_baked_image_is_offered_for_its_kind_and_version(cloud, connect, monkeypatch):
    cloud.allow_only(policy(cloud.provider, with_setup=True))
    provider = await connect(types=priced(cloud.type, cloud.gpu_type))
    offer = (await provider.offers())[0]
    instance = await provider.launch(wish(offer))
    image = await provider.make_image(instance, offer)
    offers = await provider.offers()
    assert {(each.type, each.is_baked, each.image == image) for each in offers} == {
        (cloud.type, True, True),
        (cloud.gpu_type, False, False),
    }
    await provider.launch(wish(offers[0]))
    assert "exists" in (await refusal(provider.make_image(instance, offer))).text
    for module in ("common", f"{cloud.provider}.{cloud.provider}_check"):
        monkeypatch.setattr(f"hostd.cloud.providers.{module}.__version__", "9.9")
    assert not any(each.is_baked for each in await provider.offers())
    assert "still billed" in await problems(provider, "warning")


@long_on_aws
async def test_check_names_what_is_wrong_and_what_to_do(cloud, connect):
    is_aws = cloud.provider == "aws"
    if is_aws:
        wrong_key = replace(cloud.credentials, secret="another")
    else:
        wrong_key = replace(cloud.credentials, email="nobody@lab.invalid")
    cases = [
        ({"region": cloud.region + "x"}, f"did you mean {cloud.region}"),
        ({"zones": ("moon-1a",)}, f"has no zone moon-1a; it has {cloud.region}"),
        ({"types": priced(cloud.type + "x")}, f"did you mean {cloud.type}"),
        ({"types": (MachineType(name="c5.large" if is_aws else cloud.type),)}, "=PRICE"),
        ({"credentials": wrong_key}, "--credentials"),
        ({"image": "ami-0123" if is_aws else "none"}, "has no image"),
        ({"subnets": ("subnet-0123",)}, "subnet-0123"),
        ({"disk_gib": 5}, "--disk 1"),
    ]
    for changes, words in cases:
        assert words in await problems(await connect(**changes))
    provider = await connect(types=priced(cloud.gpu_type))
    cloud.quota = 0
    assert f"is 0, and one {cloud.gpu_type} needs" in await problems(provider)
    cloud.quota = 4 if is_aws else 1
    assert "enough for 1 of the pool's 2" in await problems(provider, "warning")
    for right in (
        ("ec2:RunInstances", "ec2:TerminateInstances")
        if is_aws
        else ("compute.instances.create", "compute.instances.delete")
    ):
        cloud.allow_only(policy(cloud.provider, with_setup=False))
        cloud.rights.remove(right)
        found = await problems(provider)
        assert right in found
        assert f"hostctl cloud policy {cloud.provider}" in found
        assert "Encoded" not in found
    assert cloud.machines == []


@pytest.mark.long
@only_aws
async def test_ec2_is_asked_for_prices_and_a_figure_far_below_them_is_refused(cloud, connect):
    assert {each.price for each in await (await connect()).offers()} == {0.192}
    assert {each.price for each in await (await connect(is_spot=True)).offers()} == {0.0768}
    cheap = await connect(types=(MachineType(name=cloud.type, price=0.0192),))
    assert "AWS lists $0.192" in await problems(cheap)


@pytest.mark.long
@only_aws
async def test_a_subnet_that_the_lab_cannot_reach_is_found(cloud, connect):
    cloud.backend.delete_route(cloud.routes.id, "0.0.0.0/0")
    assert "no route to an internet gateway" in await problems(await connect())


@pytest.mark.long
@only_aws
async def test_ec2_is_asked_with_nothing_of_the_hosts_own(cloud, connect, monkeypatch):
    from hostd.cloud.providers.aws import aws_api

    aws_api._session.cache_clear()
    for name, value in {
        "PROFILE": "absent",
        "SESSION_TOKEN": "x",
        "ACCESS_KEY_ID": "other",
    }.items():
        monkeypatch.setenv(f"AWS_{name}", value)
    assert await (await connect()).list() == ()
    assert aws_api._session().get_credentials() is None


@only_gcp
async def test_gce_adds_gpus_to_n1(cloud, connect):
    provider = await connect(types=priced("n1-standard-8:nvidia-tesla-t4:2"))
    (offer,) = await provider.offers()
    assert (offer.gpus, offer.gpu_model) == (2, "NVIDIA T4")
    cloud.quota = 1
    assert "GPUS_ALL_REGIONS" in (await refusal(provider.launch(wish(offer)))).text


@only_gcp
async def test_an_operation_that_cannot_be_seen_to_its_end_is_no_refusal(
    cloud, connect, monkeypatch
):
    provider = await connect()
    request = wish((await provider.offers())[0])
    cloud.allow_only(policy("gcp", with_setup=False))
    cloud.rights.remove("compute.zoneOperations.get")
    assert (await refusal(provider.launch(request))).kind == "unknown"
    cloud.rights, cloud.looks = None, 10**9
    with monkeypatch.context() as patch:
        patch.setattr(gcp, "OPERATION_S", 0.01)
        assert (await refusal(provider.launch(request))).kind == "unknown"
    cloud.looks = 0
    cloud.request_ids.clear()
    cloud.tokens.clear()
    assert (await provider.launch(request)).state == "running"
    assert cloud.alive() == [request.id]


@only_gcp
async def test_gce_tells_of_a_silent_zone_and_of_a_deletion_that_failed(cloud, connect):
    provider = await connect()
    instance = await provider.launch(wish((await provider.offers())[0]))
    for cloud.zone_warning in ("", "UNREACHABLE", "CLEANUP_FAILED"):
        cloud.unreachable = ["us-central12-a"]
        assert len(await provider.list()) == 1
        cloud.unreachable = [instance.zone]
        assert (await refusal(provider.list())).kind == "unknown"
    cloud.deletion_fails = True
    await provider.terminate(instance)
    assert "could not delete" in (await refusal(provider.terminate(instance))).text
    cloud.deletion_fails = False
    await provider.terminate(instance)
    assert cloud.alive() == []


@only_gcp
async def test_an_operation_that_ended_in_an_internal_error_is_not_asked_for_again(cloud, connect):
    provider = await connect()
    request = wish((await provider.offers())[0])
    cloud.refuse("INTERNAL_ERROR")
    for _ in range(2):  # The second time is that of a new leader.
        error = await refusal(provider.launch(request))
        assert (error.kind, "INTERNAL_ERROR" in error.text) == ("no_capacity", True)
    cloud.makes_despite_error = True
    cloud.refuse("INTERNAL_ERROR")
    made = await provider.launch(request := wish(request.offer))
    assert (made.state, cloud.alive()) == ("running", [request.id])


@long_on_aws
async def test_an_offer_has_the_size_of_the_local_disks_that_its_type_includes(cloud, connect):
    name, gib = ("g6.xlarge", 232) if cloud.provider == "aws" else ("c3-standard-8-lssd", 750)
    offers = await (await connect(types=priced(cloud.type, name))).offers()
    assert {(e.type, e.local_disk_gib or 0) for e in offers} == {(cloud.type, 0), (name, gib)}
