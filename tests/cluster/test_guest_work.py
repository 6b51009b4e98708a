"""Jobs, functions, sandboxes and shells on a real guest, while leaders and its daemon change."""

from __future__ import annotations

import io
import os
import signal
from contextlib import closing, contextmanager, suppress
from pathlib import Path

import boto3
import jwt
import psutil
import pytest

import hostd
from hostd.sdk.client import Client
from tests.cluster.guests import ISSUER, holders_of, lab_with_guests
from tests.cluster.jobs import host_id_of, restart
from tests.cluster.lab import wait_for
from tests.fakes.s3 import empty_s3
from tests.support.job_logs import copies_on

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long]

PROGRAMS = Path(__file__).with_name("programs")
THERE = "--label", "place=real"
OWN, OTHER = "the-secret-of-its-own-work", "the-secret-of-somebody-else"
WAITS = """
import hostd, os, time
orders = hostd.Dict.from_name("orders", create_if_missing=True)
print("waits", flush=True)
while "go" not in orders:
    time.sleep(0.1)
open("/v/of-job", "w").write(os.environ["KEY"][::-1])
open(os.environ["HOSTD_OUTPUT"] + "/large", "wb").write(bytes(range(256)) * 12_000)
print("has ended")
"""


@pytest.fixture(scope="module")
def lab():
    with lab_with_guests("real", members=3) as made:
        made.wait_for_voters()
        made.ids = [host_id_of(each) for each in made.members]
        for each in made.ids:
            made.ask("PATCH", f"/hosts/{each}", {"labels": {"place": "lab"}})
        for name, value in (("own", OWN), ("other", OTHER)):
            made.ask("PUT", "/secrets", {"name": name, "env": {"KEY": value}})
        os.environ["HOSTD_SOCKET"] = str(made.members[1].socket)
        yield made


@contextmanager
def lab_cordoned(lab):
    for each in lab.ids:
        lab.ask("PATCH", f"/hosts/{each}", {"state": "cordoned"})
    yield
    for each in lab.ids:
        lab.ask("PATCH", f"/hosts/{each}", {"state": "active"})


def text_of(volume, path):
    return b"".join(volume.read_file(path)).decode()


def test_tasks_that_follow_each_other_on_a_guest_each_add_to_the_last_ones_file(lab):
    lab.hostctl("volume", "create", "epochs")
    cores = lab.ask("GET", f"/hosts/{next(iter(lab.guests.values())).id}")["usage"]["cpu_count"]
    script = "echo epoch >>/v/count; head -c 30000000 /dev/urandom >/v/model"
    options = "--no-files", *THERE, "--volume", "epochs:/v", "--cpu", str(0.6 * cores)
    lab.hostctl("submit", "--wait", "--array", "1-3", *options, "--", "sh", "-c", script)
    assert lab.hostctl("volume", "get", "epochs", "count", "-").split() == ["epoch"] * 3


def test_sandboxes_and_shells_have_their_secrets_volumes_and_identities(lab):
    volume = hostd.Volume.from_name("of-sandbox", create_if_missing=True)
    image = hostd.Image.debian_slim()
    with lab_cordoned(lab):
        sandbox = hostd.Sandbox.create(
            image=image,
            name="visitor",
            secrets=[hostd.Secret.from_name("own")],
            volumes={"/v": volume},
            include_oidc_identity_token=True,
            isolation="runc",
        )

    def output(script, **options):
        return sandbox.exec("sh", "-c", script, **options).stdout.read().strip()

    shown = lab.ask("GET", f"/sandboxes/{sandbox.object_id}")
    assert (shown["host_id"], shown["name"]) == (lab.guests["real"].id, "visitor")
    assert output("echo $KEY; echo written > /v/file; mkdir /made; echo kept > /made/file") == OWN
    assert output("echo $LATE", secrets=[hostd.Secret.from_dict({"LATE": "later"})]) == "later"
    keys = lab.members[0].client().request("GET", "/.well-known/jwks.json")
    key = jwt.PyJWKSet.from_dict(keys).keys[0]
    token = output("echo $HOSTD_IDENTITY_TOKEN")
    claims = jwt.decode(token, key, ["ES256"], audience="hostd", issuer=ISSUER)
    assert claims["sub"] == f"environment:main:user:{shown['owner']}"
    sandbox.mount_image("/again", sandbox.snapshot_directory("/made"))
    assert output("cat /again/file") == "kept"
    sandbox.terminate()
    wait_for("its last commit", lambda: text_of(volume, "file") == "written\n")

    given = "--secret", "own", "--volume", "of-sandbox:/v"
    script = "echo $KEY; cat /v/file; echo more > /v/of-shell; cat /proc/self/mountinfo"
    said = lab.hostctl("shell", *THERE, *given, "-c", script)
    assert said.split()[:2] == [OWN, "written"]
    assert str(lab.daemon.run_dir) in said
    assert text_of(volume, "of-shell") == "more\n"


def test_a_bucket_is_mounted_with_a_role_whose_token_the_leader_signs(lab):
    with empty_s3() as url:
        keys = {"aws_access_key_id": "a", "aws_secret_access_key": "b"}
        with closing(boto3.client("s3", "us-east-1", endpoint_url=url, **keys)) as s3:
            s3.create_bucket(Bucket="private")
            s3.put_object(Bucket="private", Key="data", Body=b"for the role")
        role = "arn:aws:iam::123456789012:role/lab"
        mounts = {"/b": hostd.CloudBucketMount("private", url, oidc_auth_role_arn=role)}
        with lab_cordoned(lab), hostd.Sandbox.create(volumes=mounts, isolation="runc") as sandbox:
            assert sandbox.exec("cat", "/b/data").stdout.read() == "for the role"
    assert (lab.daemon.run_dir / "identities/main:user:root.jwt").exists()


def test_a_job_that_is_cancelled_saves_its_files_first(lab, tmp_path):
    script = "trap 'echo saved > state; exit 1' TERM; echo waits; while sleep 0.1; do :; done"
    job = lab.hostctl("submit", "-o", "id", "--no-files", *THERE, "--", "sh", "-c", script).strip()
    wait_for("its line", lambda: "waits" in lab.hostctl("logs", job))
    lab.hostctl("job", "cancel", job)
    wait_for("its end", lambda: lab.ask("GET", f"/jobs/{job}")["attempts"][0]["ended_at_us"])
    lab.hostctl("job", "get", job, "--to", str(tmp_path))
    assert [path.read_text() for path in tmp_path.rglob("state")] == ["saved\n"]


def test_a_job_on_a_guest_takes_a_new_limit_and_is_traced_and_replayed(lab, tmp_path):
    volume = hostd.Volume.from_name("rows", create_if_missing=True)

    def put(text):
        with volume.batch_upload(force=True) as batch:
            batch.put_file(io.BytesIO(text.encode()), "rows")

    put("the first rows")
    script = "cp /v/rows model; echo waits; exec sleep 3600"
    words = "--no-files", *THERE, "--volume", "rows:/v:ro", "--", "sh", "-c", script
    job = hostd.Job.from_id(lab.hostctl("submit", "-o", "id", *words).strip())
    wait_for("its line", lambda: "waits" in lab.hostctl("logs", job.object_id))
    job.update(time=round(job.info()["run_s"]) + 5)
    assert job.wait(120)["outcome"] == "timed_out"
    put("other rows")

    replay = job.replay()
    assert replay.wait(120)["outcome"] == "timed_out"
    replay.download(tmp_path)
    assert (tmp_path / "model").read_text() == "the first rows"
    origins = [each.object_id for each in hostd.Job.origins(tmp_path / "model")]
    assert origins == [job.object_id, replay.object_id]


# This test ends the guest that the others share, so it must come last.
def test_the_files_of_a_job_that_was_given_up_stay_as_conflicts(lab, tmp_path):
    volume = hostd.Volume.from_name("late", create_if_missing=True)
    script = """[ $HOSTD_ATTEMPT = 1 ] || exit 0
        trap 'echo stale >/v/model; exit' USR1; echo waits; while :; do sleep 999 & wait; done"""
    command = ["sh", "-c", script, volume.object_id]

    def shells():
        return [e.pid for e in psutil.process_iter(["cmdline"]) if e.info["cmdline"] == command]

    options = "-o", "id", "--no-files", *THERE, "--volume", "late:/v"
    job = lab.hostctl("submit", *options, "--", *command).strip()
    wait_for("its line", lambda: "waits" in lab.hostctl("logs", job))
    lab.daemon.process.send_signal(signal.SIGSTOP)
    try:
        wait_for("the loss", lambda: lab.ask("POST", f"/hosts/{lab.guests['real'].id}/lost", {}))
        with volume.batch_upload() as upload:
            upload.put_file(io.BytesIO(b"final"), "/model")
        for pid in shells():
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGUSR1)
        wait_for("the stale write", lambda: not shells())
    finally:
        lab.daemon.process.send_signal(signal.SIGCONT)
    wait_for("the conflict", lambda: "model" in lab.hostctl("volume", "conflicts", "late"))
    lab.hostctl("volume", "conflicts", "late", "--get", str(tmp_path))
    assert [each.read_text() for each in tmp_path.glob("*/model")] == ["stale\n"]
    assert text_of(volume, "model") == "final"


def test_work_outlives_the_leader_and_the_daemon_and_its_results_outlive_the_guest(lab, tmp_path):
    asked = lab.members[1]
    lab.hostctl("deploy", str(PROGRAMS / "visiting.py"))
    volume = hostd.Volume.from_name("visited", create_if_missing=True)
    call = hostd.Function.from_name("visiting", "work").spawn("go")
    container = hostd.Queue.from_name("news", create_if_missing=True).get(timeout=120)
    given = "--secret", "own", "--volume", "visited:/v"
    job = lab.hostctl(
        "submit", "-o", "id", "--no-files", *THERE, *given, "--", "python3", "-c", WAITS
    ).strip()
    wait_for("its line", lambda: "waits" in lab.hostctl("logs", job))
    with lab_cordoned(lab):
        sandbox = hostd.Sandbox.create(isolation="runc")

    assert lab.hostctl("exec", container, "--", "printenv", "KEY").strip() == OWN

    leader = lab.leader_but(asked)
    leader.kill9()
    wait_for("the next leader", lambda: lab.ask("GET", f"/calls/{call.object_id}")["why"].startswith("runs for"))  # fmt: skip
    restart(lab.daemon)
    lab.wait_reported("real")
    with volume.batch_upload() as upload:
        upload.put_file(io.BytesIO(b"meanwhile"), "/given")
    hostd.Dict.from_name("orders")["go"] = True
    assert call.get(timeout=120) == (container, 42, "meanwhile")
    late = [hostd.Secret.from_dict({"LATE": "later"})]
    assert sandbox.exec("printenv", "LATE", secrets=late).stdout.read() == "later\n"
    assert "no address outside" in hostd.Function.from_name("visiting", "forward").remote()
    with closing(Client(socket_path=str(asked.run_dir / "web.sock"))) as web:
        assert web.read("/web/visiting/") == b"sealed"
    wait_for("the job's lines", lambda: "has ended" in lab.hostctl("logs", job))
    shown = wait_for("its end", lambda: (s := lab.ask("GET", f"/jobs/{job}"))["ended_at_us"] and s)

    script = "echo its last words; sleep 999"
    options = "-o", "id", "--no-files", "--cpu", "0.1", "--grace", "0", *THERE
    running = lab.hostctl("submit", *options, "--", "sh", "-c", script).strip()
    wait_for("its log's copy", lambda: any(b"its last words" in copies_on(e) for e in lab.members))

    lab.daemon.kill9()
    assert "its last words" in lab.hostctl("logs", running)
    assert "has ended" in lab.hostctl("logs", job)
    assert [each["outcome"] for each in shown["attempts"]] == ["succeeded"]
    assert text_of(volume, "go") == text_of(volume, "of-job") == OWN[::-1]
    lab.hostctl("job", "get", job, "--to", str(tmp_path))
    assert [path.read_bytes() for path in tmp_path.rglob("large")] == [bytes(range(256)) * 12_000]
    forbidden = [*lab.keys(), OTHER.encode()]
    assert holders_of(forbidden, lab.daemon.data_dir, lab.daemon.run_dir) == set()
    leader.start()
