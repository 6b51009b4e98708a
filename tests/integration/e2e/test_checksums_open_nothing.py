"""The checksum of a private file gets a colleague the same answers as that of no file."""

import hashlib
import os
import sqlite3
from contextlib import closing
from types import SimpleNamespace

import pytest
from blake3 import blake3

import hostd
from hostd.errors import BlobMissingError, NotFoundError
from hostd.ids import new_id
from hostd.sdk.building import build_whole
from tests.daemon_process import free_port
from tests.unix_accounts import person

SETTINGS = {"api.listen": f"127.0.0.1:{free_port()}"}


def names_of(data):
    digits = {"sha256": hashlib.sha256(data).hexdigest(), "blake3": blake3(data).hexdigest()}
    return {kind: f"{kind}:{each}" for kind, each in digits.items()}


def create(who, kind, **more):
    return who.ask(
        "POST", "/objects", {"kind": kind, "name": new_id("xx"), "create": "new", **more}
    )


def private_file(who, directory):
    (path := directory / "scan").write_bytes(data := os.urandom(9_000))
    volume = create(who, "volume", is_private=True)
    who.run("volume", "put", volume["name"], path).check_returncode()
    return SimpleNamespace(path=path, data=data, volume=volume, **names_of(data))


def is_missing(who, name):
    return who.ask("POST", "/blobs/missing", {"digests": [name]})["missing"] == [name]


def query(daemon, sql, *values):
    with closing(sqlite3.connect(f"file:{daemon.data_dir}/state.db?mode=ro", uri=True)) as db:
        return db.execute(sql, values).fetchone()[0]


@pytest.fixture(scope="module")
def lab(daemon, tmp_path_factory):
    image = build_whole(daemon.client(), hostd.Image.debian_slim(), verbose=False)
    with person(daemon, "ada") as ada, person(daemon, "bob") as bob:
        scan = private_file(ada, tmp_path_factory.mktemp("ada"))
        own = {kind: create(bob, kind)["id"] for kind in ("volume", "dict", "queue")}
        yield SimpleNamespace(ada=ada, bob=bob, image=image, scan=scan, **own)


def request_with(lab, way, name):
    files = [{"path": "/root/copy", "digest": name, "size_bytes": 9_000}]
    function = {"name": "f", "image_id": lab.image, "module": "m", "qualname": "f"}
    app = {"name": "a", "functions": [function | {"source": files}]}
    once = {"request_id": new_id("rq")}
    return {
        "volume": (f"/volumes/{lab.volume}/upload", {"files": files}),
        "job": (
            "/jobs",
            {"name": "j", "image_id": lab.image, "command": ["true"], "source": files},
        ),
        "app": ("/apps", app),
        "resumed app": ("/apps", app | {"id": new_id("ap"), "function_ids": {"f": new_id("fu")}}),
        "deployment": ("/deployments", app),
        "pickle": ("/apps", app | {"functions": [function | {"serialized": name}]}),
        "build": ("/builds", {"recipe": {"steps": [{"op": "copy", "files": files}]}}),
        "dict": (
            f"/dicts/{lab.dict}/put",
            {"entries": [{"key": "aw==", "value": {"blob": name}}], **once},
        ),
        "queue": (f"/queues/{lab.queue}/put", {"items": [{"blob": name}], **once}),
    }[way]


@pytest.mark.parametrize("kind", ["sha256", "blake3"])
@pytest.mark.parametrize(
    "way", ["volume", "job", "app", "resumed app", "deployment", "pickle", "build", "dict", "queue"]
)
def test_a_request_cannot_name_a_colleagues_file(lab, way, kind):
    for name in (names_of(lab.scan.data)[kind], names_of(b"nobody has this")[kind]):
        assert is_missing(lab.bob, name)
        with pytest.raises(NotFoundError, match=f"^content {name} was not uploaded$"):
            lab.bob.ask("POST", *request_with(lab, way, name))


def test_only_its_owner_downloads_a_blob(lab):
    assert lab.ada.client.get_blob(lab.scan.blake3) == lab.scan.data
    for name in (lab.scan.blake3, names_of(b"nobody has this")["blake3"]):
        with pytest.raises(BlobMissingError, match="not among the content"):
            lab.bob.client.get_blob(name)


def test_code_in_a_job_has_its_owners_rights(lab):
    code = f"from hostd.sdk.client import Client; print(len(Client.from_env().get_blob({lab.scan.blake3!r})))"
    words = ("submit", "--no-files", "--wait", "--", "python", "-c", code)
    assert "9000" in lab.ada.run(*words).stdout
    refused = lab.bob.run(*words)
    assert "not among the content" in refused.stdout + refused.stderr


def test_what_a_job_has_written_is_its_owners(lab):
    lab.ada.run("submit", "--no-files", "--wait", "--", "sh", "-c", "seq 999 > $HOSTD_OUTPUT/n")
    data = b"".join(b"%d\n" % each for each in range(1, 1_000))
    name = names_of(data)["blake3"]
    assert lab.ada.client.get_blob(name) == data
    assert is_missing(lab.bob, name)
    assert lab.bob.ask("GET", f"/origins?digest={name}")["items"] == []


def test_the_version_of_a_private_volume_is_no_image(daemon, lab):
    sql = "SELECT max(image_id) FROM volume_versions WHERE volume_id = ?"
    image = query(daemon, sql, lab.scan.volume["id"])
    for path in ("", "/tree", "/archive", "/reads"):
        with pytest.raises(NotFoundError, match="is not known here"):
            lab.bob.ask("GET", f"/images/{image}{path}")
    with pytest.raises(NotFoundError, match="is not known here"):
        lab.bob.ask("POST", "/sandboxes", {"image_id": image})


def test_two_people_with_the_same_file_send_it_once_each(lab, tmp_path):
    file, his = private_file(lab.ada, tmp_path), create(lab.bob, "volume", is_private=True)
    lab.bob.run("volume", "put", his["name"], file.path).check_returncode()
    for who, volume in ((lab.ada, file.volume), (lab.bob, his)):
        who.ask("DELETE", f"/objects/{volume['id']}")
        assert not is_missing(who, file.sha256)


def test_a_file_need_not_be_sent_while_its_volume_is_shared(lab, tmp_path):
    file = private_file(lab.ada, tmp_path)
    for access in ("read", "none"):
        lab.ada.ask("POST", f"/sharing/{file.volume['id']}", {"access": access})
        assert is_missing(lab.bob, file.sha256) == (access == "none")


def test_a_colleague_fetches_a_large_value_that_was_removed_meanwhile(lab, tmp_path):
    file = private_file(lab.ada, tmp_path)
    lab.bob.ask("POST", f"/sharing/{lab.dict}", {"grantees": ["ada"], "access": "change"})
    lab.ada.ask("POST", *request_with(lab, "dict", file.sha256))
    blob = lab.bob.ask("POST", f"/dicts/{lab.dict}/get", {"key": "aw=="})["value"]["blob"]
    lab.ada.ask("POST", f"/dicts/{lab.dict}/clear")
    assert lab.bob.client.get_blob(blob) == file.data


def test_a_large_value_of_a_private_dict_is_not_fetched_by_its_checksum(lab, tmp_path):
    file, hers = private_file(lab.ada, tmp_path), create(lab.ada, "dict")["id"]
    _, body = request_with(lab, "dict", file.sha256)
    lab.ada.ask("POST", f"/dicts/{hers}/put", body)
    blob = lab.ada.ask("POST", f"/dicts/{hers}/get", {"key": "aw=="})["value"]["blob"]
    with pytest.raises(BlobMissingError):
        lab.bob.client.get_blob(blob)


def test_a_namesake_does_not_inherit_uploads(daemon, tmp_path):
    with person(daemon, "alex") as leaver:
        file = private_file(leaver, tmp_path)
        for kind in ("objects", "deleted-volumes"):
            leaver.ask("DELETE", f"/{kind}/{file.volume['id']}")
    daemon.client().request("DELETE", "/api/v1/users/alex")
    with person(daemon, "alex") as namesake:
        assert is_missing(namesake, file.sha256)


def test_many_files_cost_the_state_one_row_for_their_uploader(daemon, lab, tmp_path):
    for number in range(500):
        (tmp_path / str(number)).write_bytes(os.urandom(20))
    sql = "SELECT (SELECT count(*) FROM upload_requests) + (SELECT count(*) FROM earlier_uploaders)"
    before = query(daemon, sql)
    lab.ada.run("volume", "put", lab.scan.volume["name"], tmp_path).check_returncode()
    assert query(daemon, sql) == before + 1
