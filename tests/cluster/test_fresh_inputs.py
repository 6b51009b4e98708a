"""Warm containers on a follower and on a guest see each other's files, also under a new leader."""

import io
import os
from contextlib import closing
from pathlib import Path

import pytest

import hostd
from hostd.sdk.client import Client
from tests.cluster.guests import lab_with_guests
from tests.cluster.jobs import host_id_of

pytestmark = [pytest.mark.own_python, pytest.mark.cluster, pytest.mark.root, pytest.mark.long]

PLACES = ("follower", "real")
LARGE = 2 << 20


@pytest.fixture(scope="module")
def lab():
    with lab_with_guests("real", members=3) as made:
        made.wait_for_voters()
        made.asked = made.members[1]
        made.ask("PATCH", f"/hosts/{host_id_of(made.asked)}", {"labels": {"place": "follower"}})
        os.environ["HOSTD_SOCKET"] = str(made.asked.socket)
        made.volume = hostd.Volume.from_name("fresh", create_if_missing=True)
        made.functions = deploy(made.volume)
        yield made


def deploy(volume):
    app, functions = hostd.App("fresh"), {}

    def count(name):
        path = Path("/v", name)
        path.write_text(str(number := int(path.read_text() if path.exists() else 0) + 1))
        return number, len(os.listdir("/v")), os.environ["HOSTD_CONTAINER_ID"]

    def new_site():
        def answer(environ, start_response):
            before = Path("/v/page").read_bytes()[:1]
            Path("/v/page").write_bytes(environ["wsgi.input"].read(int(environ["CONTENT_LENGTH"])))
            start_response("200 OK", [])
            return [before]

        return lambda: answer

    for place in PLACES:
        options = {"volumes": {"/v": volume}, "labels": {"place": place}, "max_containers": 1}
        options |= {"serialized": True, "cpu": 0.1, "scaledown_window": 600}
        functions[place] = app.function(name=place, **options)(count)
        opened = hostd.wsgi_app(label=place, requires_proxy_auth=False)(new_site())
        app.function(name=f"site-{place}", **options)(opened)
    app.deploy()
    return functions


def test_calls_take_turns_at_one_counter_through_a_change_of_leader(lab):
    def take_turns():
        return [lab.functions[place].remote("counter") for place in PLACES * 3]

    before = take_turns()
    lab.leader_but(lab.asked).kill9()
    results = before + take_turns()
    assert [number for number, _, _ in results] == list(range(1, 13))
    assert len({container for _, _, container in results}) == len(PLACES)


@pytest.mark.parametrize(("writer", "reader"), [PLACES, PLACES[::-1]])
def test_a_call_sees_every_file_of_the_map_before_it(lab, writer, reader):
    _, files, _ = lab.functions[reader].remote("counter")
    assert len(list(lab.functions[writer].map([f"{writer}-{n}" for n in range(300)]))) == 300
    assert lab.functions[reader].remote("counter")[1] == files + 300


@pytest.mark.parametrize("size", [1, LARGE])
def test_a_web_request_sees_what_the_last_one_has_written_elsewhere(lab, size):
    with lab.volume.batch_upload(force=True) as batch:
        batch.put_file(io.BytesIO(b"0"), "page")
    with closing(Client(socket_path=str(lab.asked.run_dir / "web.sock"))) as web:
        for number, place in enumerate(PLACES * 3):
            body = str(number + 1).encode() * size
            assert web.upload(f"/web/{place}/", iter([body]), size) == number
