"""What others get of one person's things, from every route and command that reads.

The tests share Ada's things, and each leaves them private.
"""

from contextlib import contextmanager
from types import SimpleNamespace

import pytest

from hostd.sdk.api import API, routes
from tests.daemon_process import free_port
from tests.support import marked_things
from tests.support.job_users import User
from tests.support.marked_things import MARKS

SETTINGS = {"api.listen": f"127.0.0.1:{free_port()}"}
ROLES = {"ada": "user", "bob": "user", "gina": "user", "vera": "viewer"}
GROUPS_OF_COMMANDS = {"call": "calls", "snapshot": "sandbox"}
NAMES = {"volume": "data", "dict": "table", "queue": "line", "secret": "key", "image": "tools"}
NAMES |= {"app": "board", "job": "train"}
SHAREABLE = [kind for kind in MARKS if kind != "build"]


@pytest.fixture(scope="module")
def lab(daemon, tmp_path_factory):
    admin, top = API(daemon.client()), tmp_path_factory.mktemp("people")
    admin.call(routes.change_policy(body={"ownership": True}))
    for name, role in ROLES.items():
        admin.call(routes.add_user(body={"name": name, "role": role}))
    assert daemon.hostctl("share", "set", "@team").returncode == 0
    assert daemon.hostctl("share", "set", "gina", "--group", "team").returncode == 0
    users = {name: User(daemon, name, top / name) for name in ROLES}
    ids = marked_things.furnish(users["ada"])
    yield SimpleNamespace(**users, ids=ids)
    users["ada"].run("stop", "--yes", *ids["sandbox"], *ids["app"])
    for each in users.values():
        each.client.close()


def marks_of(*kinds):
    return {mark for kind in kinds for mark in MARKS[kind]}


def assert_sees(lab, user, expected, *, with_commands=True):
    seen = marked_things.seen_through_routes(user, lab.ids)
    if with_commands:
        for mark, lines in marked_things.seen_through_commands(user, lab.ids).items():
            seen.setdefault(mark, set()).update(lines)
    leaks = {mark: sorted(where) for mark, where in seen.items() if mark not in expected}
    assert leaks == {}
    assert seen.keys() == expected


@contextmanager
def shared(lab, kinds, *options):
    def run(verb, *more):
        for kind in kinds:
            refs = [NAMES[kind]] if kind in NAMES else lab.ids[kind]
            lab.ada.run(GROUPS_OF_COMMANDS.get(kind, kind), verb, *refs, *more)

    run("share", *options)
    try:
        yield
    finally:
        kinds = sorted(kinds, key=lambda kind: kind != "app")  # Calls are shared through it.
        run("unshare")


def test_the_owner_sees_every_mark_but_the_values_of_variables(lab):
    assert_sees(lab, lab.ada, marks_of(*MARKS))


@pytest.mark.parametrize("name", ["bob", "gina", "vera"])
def test_others_see_no_mark_before_anything_is_shared(lab, name):
    assert_sees(lab, getattr(lab, name), set())


def test_everybody_sees_who_runs_what(lab):
    (job,) = lab.vera.json("job", "list", "--all", "--user", "ada")["items"]
    assert (job["name"], job["state"], job["reason"]) == ("train", "failed", "failed")
    listed = {(each["kind"], each["owner"]) for each in lab.vera.json("work")["items"]}
    assert {("app", "ada"), ("sandbox", "ada")} <= listed


def test_sharing_with_a_group_reaches_only_its_members_until_it_ends(lab):
    with shared(lab, SHAREABLE, "--with", "@team"):
        assert_sees(lab, lab.gina, marks_of(*SHAREABLE))
        assert_sees(lab, lab.bob, set())
        assert_sees(lab, lab.vera, set())
    assert_sees(lab, lab.gina, set())


def test_sharing_with_the_lab_reaches_a_viewer_too_but_without_the_files_of_work(lab):
    with shared(lab, SHAREABLE):
        assert_sees(lab, lab.bob, marks_of(*SHAREABLE))
        assert_sees(lab, lab.vera, marks_of(*SHAREABLE) - {"jobfile", "callfile", "callresult"})
    assert_sees(lab, lab.bob, set())
    assert_sees(lab, lab.vera, set())


@pytest.mark.parametrize("kind", SHAREABLE)
def test_sharing_one_thing_with_a_person_shows_them_only_that(lab, kind):
    along = {"app": MARKS["call"]}  # The readers of an app read the calls of its owner.
    with shared(lab, [kind], "--with", "bob"):
        assert_sees(lab, lab.bob, MARKS[kind] | along.get(kind, set()), with_commands=False)
