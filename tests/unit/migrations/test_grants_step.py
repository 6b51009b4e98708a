"""What is stored keeps the access that it has, when all kinds of sharing become grants."""

import json
import sqlite3
from contextlib import closing

import pytest

from hostd.store import domains
from hostd.store.access.grants import Share
from tests.support.old_state import OldState

GRANTS = "SELECT subject, grantee, access FROM grants"


@pytest.fixture
def old():
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as db:
        yield OldState(db)


def add_object(old, object_id, kind, *, owner="ada", name="x"):
    old.add("objects", id=object_id, kind=kind, name=name)
    if owner:
        old.add("owners", subject=object_id, owner=owner)


@pytest.mark.parametrize(
    ("kind", "marks", "expected"),
    [
        ("volume", {}, "change"),
        ("volume", {"protected_volumes": "volume_id"}, "read"),
        ("volume", {"protected_volumes": "volume_id", "private_objects": "object_id"}, None),
        ("secret", {}, "read"),
        ("secret", {"private_objects": "object_id"}, None),
    ],
)
def test_the_lab_keeps_its_access_to_an_object(old, kind, marks, expected):
    add_object(old, "ob-1", kind)
    for table, column in marks.items():
        old.add(table, **{column: "ob-1"})
    assert old.migrated(GRANTS) == ([("ob-1", "*", expected)] if expected else [])


def test_a_deleted_volume_comes_back_with_the_access_that_it_had(old):
    old.add("deleted_volumes", id="vo-open", owner="ada", versions="[]")
    old.add("deleted_volumes", id="vo-private", owner="ada", is_private=1, versions="[]")
    assert old.migrated(GRANTS) == [("vo-open", "*", "change")]


def test_a_job_keeps_its_readers_but_not_a_deleted_one(old):
    old.add("users", id="us-1", name="bob")
    for user_id in ("us-1", "us-gone"):
        old.add("job_readers", job_id="fc-1", user_id=user_id, has_variables=1)
    assert old.migrated("SELECT * FROM grants") == [("fc-1", "us-1", "read", 1)]


def test_the_lab_may_still_call_an_app_but_gains_no_files(old):
    old.add("apps", id="ap-1", name="board", state="deployed")
    assert old.migrated(GRANTS) == [("ap-1", "*", "see")]


def test_namesakes_among_secrets_lose_their_suffix(old):
    add_object(old, "se-1", "secret", name="wandb")
    add_object(old, "se-2", "secret", owner="bob", name="wandb/bob")
    assert old.migrated("SELECT name FROM objects") == [("wandb",), ("wandb",)]


def test_only_the_names_of_images_without_a_maker_stay_everybodys(old):
    old.add("image_names", name="python:3.12", image_id="im-pulled")
    old.add("image_names", name="lab/base", image_id="im-built")
    old.add("image_owners", image_id="im-built", owner="ada")
    assert old.migrated("SELECT name FROM image_names") == [("python:3.12",)]
    assert old.rows("SELECT name, owner FROM own_image_names") == [("lab/base", "ada")]
    assert old.rows(GRANTS) == [("im-built/ada", "*", "read")]


def decoded(kind, **fields):
    return domains.decode_stored(json.dumps({"kind": kind, "at_us": 1, **fields}).encode())


@pytest.mark.parametrize(
    ("command", "grantees", "access"),
    [
        ({"kind": "ShareObject", "id": "vo-1", "is_private": True}, (), "none"),
        ({"kind": "ShareObject", "id": "vo-1", "is_private": False}, ("*",), "read"),
        (
            {"kind": "ShareObject", "id": "vo-1", "is_private": False, "is_protected": False},
            ("*",),
            "change",
        ),
        (
            {"kind": "ShareJob", "job_id": "vo-1", "user_ids": ["u"], "is_shared": True},
            ("u",),
            "read",
        ),
        ({"kind": "ShareJob", "job_id": "vo-1", "user_ids": ["*"], "is_shared": False}, (), "none"),
    ],
)
def test_a_sharing_that_was_logged_but_not_applied_is_translated(command, grantees, access):
    expected = Share(at_us=1, subjects=("vo-1",), grantees=grantees, access=access)
    assert decoded(**command) == expected


def test_a_secret_that_was_logged_but_not_applied_stays_private_and_loses_its_suffix():
    fields = {"id": "se-1", "environment": "main", "keys": [], "sealed": "", "revision": "1"}
    command = decoded("WriteSecret", name="wandb/bob", is_private=True, **fields)
    assert (command.name, command.is_shared) == ("wandb", False)
