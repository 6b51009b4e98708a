"""Settings of a pool that are refused without a cloud, and the files of its credentials."""

import msgspec
import pytest

from hostd.clock import SystemClock
from hostd.cloud.controller.cloud_limits import advice, checked
from hostd.cloud.providers.credentials import UNNAMED_KEPT_US, CredentialFiles
from hostd.errors import InvalidError
from hostd.ids import new_id
from hostd.model.cloud import MachineType, Offer, Pool
from hostd.model.cloud_setup import AccessKey, PoolRequest
from hostd.peer.joining import CLOUD_CREDENTIALS, apply_leaving, mark_leaving


def pool(**changes):
    fields = {"name": "p", "provider": "aws", "region": "us-east-1", "max": 2, "budget_day": 10.0}
    return Pool(**{**fields, "types": (MachineType(name="m5.large"),), **changes})


@pytest.mark.parametrize(
    ("changes", "words"),
    [
        ({"name": "a b"}, "name of a pool"),
        ({"budget_day": None, "user_budget_day": 5.0}, "needs a budget"),
        ({"budget_month": -1.0}, "--budget-month is -1.0"),
        ({"max": 0}, "--max is 0"),
        ({"min": 3}, "more than --max"),
        ({"lifetime_s": 7.0}, "--lifetime"),
        ({"ssh_port": 7423}, "must differ"),
        ({"types": ()}, "needs a machine type"),
        ({"types": (MachineType(name="a"), MachineType(name="a", price=1))}, "twice"),
        ({"region": "us east"}, "--region"),
        ({"image": "a/../b"}, "--image"),
        ({"users": ("a b",)}, "--user"),
        ({"provider": "gcp"}, "needs a project"),
        ({"project": "x"}, "for GCE only"),
        ({"endpoint_url": "localhost:80"}, "--endpoint-url"),
        ({"endpoint_url": "http://localhost:99999"}, "--endpoint-url"),
        ({"lab_addresses": ("lab.example.org",)}, "--lab-address"),
    ],
)
def test_a_setting_that_cannot_be_is_named(changes, words):
    with pytest.raises(InvalidError, match=words):
        checked(pool(**changes))


def test_networks_are_written_as_the_clouds_take_them():
    given = ("203.0.113.7", "203.0.113.7/32", "198.51.100.9/24")
    assert checked(pool(lab_addresses=given)).lab_addresses == ("203.0.113.7/32", "198.51.100.0/24")


def test_a_request_can_give_every_field_of_a_pool():
    learned = {"follows_lab_address"}
    assert set(PoolRequest.__struct_fields__) == set(Pool.__struct_fields__) - learned


def test_advice_tells_what_a_budget_cannot_pay():
    offers = tuple(
        Offer(type=name, zone="z", is_spot=False, price=price, cpu=4, memory_mib=1, image="i")
        for name, price in (("small", 1.0), ("large", 55.0))
    )

    def said(level, **changes):
        return [each.text for each in advice(pool(**changes), offers) if each.level == level]

    assert said("error") == []
    assert said("warning") == ["--budget-day is $10, too little to launch one large"]
    assert "too little to launch one small" in said("error", user_budget_day=0.05)[0]
    assert "--min 1 costs $24.00 a day, more than the budget" in said("warning", min=1)
    assert "internet" in said("warning", lab_addresses=("0.0.0.0/0",))[-1]


def test_credentials_are_for_root_and_go_when_no_pool_names_them(tmp_path):
    files, key = CredentialFiles(tmp_path), AccessKey(id="A", secret="hush")
    kept, dropped = new_id("cc"), new_id("cc")
    for name in (kept, dropped):
        files.write(name, key)
    modes = [
        path.stat().st_mode & 0o777
        for path in (tmp_path / CLOUD_CREDENTIALS / kept, tmp_path / CLOUD_CREDENTIALS)
    ]
    assert modes == [0o600, 0o700]
    files.keep_only({kept}, now_us := SystemClock().wall_us())
    assert files.read(dropped) == key
    files.keep_only({kept}, now_us + 2 * UNNAMED_KEPT_US)
    assert (files.read(kept), files.read(dropped)) == (key, None)
    (tmp_path / CLOUD_CREDENTIALS / kept).write_bytes(msgspec.json.encode(key)[:-3])
    assert files.read(kept) is None
    assert "hush" not in repr(key)
    with pytest.raises(InvalidError):
        files.read("../api-token")


def test_a_host_that_leaves_keeps_no_credentials(tmp_path):
    CredentialFiles(tmp_path).write(new_id("cc"), AccessKey(id="A", secret="hush"))
    mark_leaving(tmp_path)
    assert apply_leaving(tmp_path)
    assert not (tmp_path / CLOUD_CREDENTIALS).exists()
