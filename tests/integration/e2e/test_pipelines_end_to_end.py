"""Jobs read each other's files, repeat, submit jobs and are shared, on a real daemon."""

import json
import os
import sqlite3
import uuid
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import pytest

import hostd
from hostd.errors import ConflictError, InvalidError, NotFoundError, PermissionDeniedError
from hostd.sdk.api import API, routes
from tests.cluster.lab import wait_for
from tests.daemon_process import free_port
from tests.support.job_users import User

SETTINGS = {"api.listen": f"127.0.0.1:{free_port()}"}
RARELY = "0 0 29 2 * Europe/Berlin"


@pytest.fixture
def lab(daemon, tmp_path, monkeypatch):
    admin, users = API(daemon.client()), {}
    admin.call(routes.change_policy(body={"ownership": True}))
    for key in ("ada", "bo", "cy"):
        name = f"{key}-{uuid.uuid4().hex[:6]}"
        admin.call(routes.add_user(body={"name": name, "role": "user"}))
        user = users[key] = User(daemon, name, tmp_path / key)
        user.name, user.api = name, API(user.client)
    monkeypatch.chdir(users["ada"].directory)
    yield SimpleNamespace(admin=admin, **users)
    for each in users.values():
        admin.call(routes.cancel_jobs(body={"owner": each.name}))
        each.client.close()


def submit(user, script, **options):
    return hostd.Job.submit("sh", "-ec", script, cpu=0.1, client=user.client, **options)


def output(job):
    state = job.wait(120)
    assert state["state"] == "succeeded", (state["reason"], job.logs.tail())
    return [each.text for each in job.logs.fetch() if each.stream == "stdout"]


def run_now(user, template):
    return user.job(user.api.call(routes.run_now(template.object_id))["id"])


def stored(daemon, sql, *values):
    with closing(sqlite3.connect(f"file:{daemon.data_dir}/state.db?mode=ro", uri=True)) as db:
        return [row[0] for row in db.execute(sql, values)]


def secret_of(user, value):
    name = f"s{uuid.uuid4().hex[:8]}"
    user.run("secret", "create", name, f"KEY={value}")
    return hostd.Secret.from_name(name, client=user.client)


def test_a_chain_waits_reads_and_is_traced(lab, tmp_path):
    ada = lab.ada
    script = (
        "mkdir d; seq 9999 >d/rows; ln -s d/rows link; echo $HOSTD_ARRAY_INDEX >$HOSTD_OUTPUT/n"
    )
    first = submit(ada, script, name=f"prepare-{ada.name}", array="0-1", hold=True)
    script = f"cat /mnt/prepare-{ada.name}/*/n in/n >all; wc -l <in/link; touch in/x"
    second = submit(ada, script, inputs=[first, f"{first.object_id}_1:/root/job/in"])
    third = submit(
        ada, f"echo {ada.name} $(ls /in; cat /in/all) | tee result", inputs={"/in": second}
    )
    assert first.object_id in second.info()["reason"]
    first.release()

    assert output(second) == ["9999"]
    assert output(third) == [f"{ada.name} all 0 1 1"]
    third.download(tmp_path)
    lines = ada.run("origin", str(tmp_path / "result")).stdout.splitlines()
    chain = [each.split()[2] for each in lines if each.startswith("input job")]
    assert chain == [second.object_id, first.object_id, f"{first.object_id}_1"]
    listed = ada.api.call(routes.list_objects(kind="volume"))["items"]
    assert [each for each in listed if each["owner"] == ada.name] == []


def test_a_job_keeps_its_input_when_the_earlier_job_runs_again_or_is_purged(lab):
    ada = lab.ada
    first = submit(ada, "echo old >n")
    second = submit(ada, "cat /in/n", inputs={"/in": first})
    output(second)
    first.rerun(command=["sh", "-c", "echo new >n"])
    output(first)

    as_read = ada.api.call(routes.show_provenance(first.object_id, read_by=second.object_id))
    assert as_read["command"][-1] == "echo old >n"
    assert "keeps the files" in ada.api.call(routes.rerun_job(second.object_id))["notes"][0]
    assert output(second) == ["old", "old"]
    ada.api.call(routes.purge_job(first.object_id))
    assert output(second.replay()) == ["old"]


def test_a_failed_input_cancels_its_reader_until_both_are_rerun(lab):
    first = submit(lab.ada, "echo $HOSTD_ATTEMPT >n; [ $HOSTD_ATTEMPT = 2 ]", hold=True)
    second = submit(lab.ada, "cat /in/n", inputs={"/in": first})
    first.release()
    assert second.wait(120)["state"] == "cancelled"
    with pytest.raises(ConflictError, match="has failed"):
        submit(lab.ada, "true", inputs=[first])
    anyway = submit(
        lab.ada, "cat /in/n", inputs={"/in": first}, dependency=f"afterany:{first.object_id}"
    )
    assert output(anyway) == ["1"]

    first.rerun()
    second.rerun()
    assert output(second) == ["2"]


def test_the_inputs_of_ended_jobs_do_not_keep_an_environment(lab):
    lab.admin.call(routes.create_environment(body={"name": "brief"}))
    first = submit(lab.ada, "true", hold=True)
    submit(lab.ada, "true", inputs=[first], environment_name="brief").cancel()
    lab.admin.call(routes.delete_environment("brief"))
    assert "brief" not in [e["id"] for e in lab.admin.call(routes.list_environments())["items"]]


def test_bad_inputs_and_schedules_are_refused(lab):
    job = submit(lab.ada, "true", hold=True).object_id
    for error, text, options in [
        (NotFoundError, "--input: job nothing", {"inputs": ["nothing"]}),
        (InvalidError, "not an absolute path", {"inputs": [f"{job}:model.pt"]}),
        (InvalidError, "always read-only", {"inputs": [f"{job}:/a:rw"]}),
        (InvalidError, "overlaps", {"inputs": {"/a": job, "/a/b": job}}),
        (
            InvalidError,
            "cannot offer a choice",
            {"inputs": [job], "dependency": f"singleton?{job}"},
        ),
        (InvalidError, "five fields", {"schedule": "nightly"}),
        (InvalidError, "cannot be used", {"schedule": "61 * * * *"}),
        (InvalidError, "is not known", {"schedule": "@daily Mars/Olympus"}),
        (InvalidError, "cannot be given with", {"schedule": "@daily", "hold": True}),
    ]:
        with pytest.raises(error, match=text):
            submit(lab.ada, "true", **options)


def test_a_schedule_queues_copies_of_its_template_until_that_is_cancelled(lab):
    ada = lab.ada
    template = submit(ada, "echo $WORD >>n", schedule=RARELY, env={"WORD": "one"})
    reader = submit(ada, "cat /in/n", schedule=RARELY, inputs={"/in": template})
    run_now(ada, template)
    assert output(run_now(ada, reader)) == ["one"]
    template.update(env={"WORD": "two"})
    run_now(ada, template)
    assert output(run_now(ada, reader)) == ["two"]

    assert template.info()["attempts"] == []
    with pytest.raises(ConflictError, match="is a scheduled job"):
        template.release()
    with pytest.raises(PermissionDeniedError):
        run_now(lab.bo, template)
    template.cancel()
    with pytest.raises(NotFoundError):
        run_now(ada, template)


def test_a_due_run_is_skipped_while_one_runs_and_fails_for_a_disabled_owner(lab):
    image_id = submit(lab.ada, "true", hold=True).info()["image_id"]
    body = {"name": "often", "image_id": image_id, "command": ["sleep", "600"], "cpu": 0.1}
    template = lab.ada.api.call(routes.submit_job(body={**body, "schedule": {"seconds": 1}}))["id"]

    def fires():
        return lab.admin.call(routes.list_schedule_runs(template))["items"][::-1]

    wait_for("two times", lambda: len(fires()) >= 2)
    assert [each["state"] for each in fires()[:2]] == ["running", "skipped"]
    lab.admin.call(routes.change_user(lab.ada.name, body={"is_disabled": True}))
    lab.admin.call(routes.cancel_job(fires()[0]["id"]))

    refused = wait_for("a refusal", lambda: [e for e in fires() if e["state"] == "failed"])[0]
    assert "is disabled" in lab.admin.call(routes.show_job(refused["id"]))["reason"]
    assert [e["state"] for e in lab.admin.call(routes.list_schedules())["items"]] == ["failing"]


def test_a_backfill_of_jobs_gives_each_run_its_day_and_that_days_input(daemon, lab):
    ada, name = lab.ada, f"day-{uuid.uuid4().hex[:6]}"
    daily = "0 0 * * * Asia/Tokyo"
    source = submit(ada, "echo $HOSTD_DUE_TIME >day", schedule=daily, name=name)
    script = "echo $HOSTD_DUE_DATE $(cat /in/day)"
    reader = submit(ada, script, schedule=daily, inputs={"/in": source})

    def backfill(job, last):
        days = ("--from", "2026-05-01", "--to", last)
        return daemon.hostctl("--yes", "-o", "jsonl", "schedule", "run", job.object_id, *days)

    assert backfill(source, "2026-05-02").returncode == 0
    done = backfill(reader, "2026-05-03")
    first, second, third = map(json.loads, done.stdout.splitlines())
    assert output(ada.job(first["id"])) == ["2026-05-01 2026-05-01T00:00:00+09:00"]
    assert output(ada.job(second["id"])) == ["2026-05-02 2026-05-02T00:00:00+09:00"]
    assert "has no run for that time" in third["reason"]
    assert done.returncode == 1


def test_a_due_run_reads_no_older_run_in_place_of_a_skipped_one(lab):
    source = submit(lab.ada, "true", schedule=RARELY)
    image_id, name = source.info()["image_id"], source.info()["name"]
    body = {"image_id": image_id, "command": ["true"], "cpu": 0.1, "schedule": {"seconds": 2}}
    source_id = lab.ada.api.call(routes.submit_job(body={**body, "name": name}))["id"]

    def runs(job_id, state):
        listed = lab.ada.api.call(routes.list_schedule_runs(job_id))["items"]
        return [each for each in listed if each["state"] == state]

    wait_for("a run of the source", lambda: runs(source_id, "succeeded"))
    lab.ada.api.call(routes.pause(source_id))
    reader = {**body, "name": "reader", "inputs": [{"job": source_id, "path": "/in"}]}
    reader_id = lab.ada.api.call(routes.submit_job(body=reader))["id"]
    failed = wait_for("a run of the reader", lambda: runs(reader_id, "failed"))
    assert "has no run for that time" in failed[0]["reason"]


def test_submitting_a_schedule_again_replaces_it_and_keeps_what_it_had(lab):
    ada, name = lab.ada, f"twice-{uuid.uuid4().hex[:6]}"
    old = submit(ada, "echo old >n", schedule=RARELY, name=name)
    reader = submit(ada, "cat /in/n", schedule=RARELY, inputs={"/in": old})
    old.share(lab.bo.name)
    earlier = run_now(ada, old)
    new = submit(ada, "echo new >n", schedule=RARELY, name=name)

    listed = ada.api.call(routes.list_schedules())["items"]
    assert [each["id"] for each in listed if each["function"] == name] == [new.object_id]
    assert old.info()["state"] == "cancelled"
    run_now(ada, new)
    assert output(run_now(ada, reader)) == ["new"]
    assert len(lab.bo.api.call(routes.list_schedule_runs(new.object_id))["items"]) == 2
    new.unshare()
    assert lab.bo.job(earlier.object_id).info()["is_withheld"]


def test_the_same_schedule_is_not_doubled_under_another_default_name(lab):
    submit(lab.ada, "echo one", schedule=RARELY)
    with pytest.raises(ConflictError, match="already runs this command"):
        submit(lab.ada, "echo one", schedule=RARELY)


DRIVER = """
import json, os, sys, hostd
def tried(**options):
    try:
        return hostd.Job.submit("sh", "-c", "echo $KEY | tr a-z A-Z", cpu=0.1, **options).object_id
    except hostd.exception.Error as error:
        return error.code
own, other, volume = sys.argv[1:]
print(json.dumps({
    "token": os.environ["HOSTD_TOKEN"],
    "child": tried(secrets=[hostd.Secret.from_name(own)]),
    "secret": tried(secrets=[hostd.Secret.from_name(other)]),
    "volume": tried(volumes={"/v": hostd.Volume.from_name(volume)}),
    "urgent": tried(work_class="urgent"),
    "schedule": tried(schedule="@daily"),
    "network": tried(network="host"),
    "environment": tried(environment_name="other"),
}))
"""


def test_a_job_submits_only_if_allowed_with_its_own_rights_and_while_it_runs(lab):
    ada = lab.ada
    own, other = secret_of(ada, "given"), secret_of(ada, "other")
    (ada.directory / "driver.py").write_text(DRIVER)
    script = f"python driver.py {own.name} {other.name} {lab.bo.name}/{lab.bo.volume()}"
    assert (
        json.loads(output(submit(ada, script, secrets=[own]))[0])["child"]
        == PermissionDeniedError.code
    )

    parent = submit(ada, script, secrets=[own], allow_submit=True)
    seen = json.loads(output(parent)[0])
    child, token = ada.job(seen.pop("child")), seen.pop("token")

    assert output(child) == ["GIVEN"]
    assert child.info()["owner"] == ada.name
    assert not child.info()["allow_submit"]
    assert child.provenance()["submitted_by"] == f"job {parent.object_id}"
    assert seen == dict.fromkeys(seen, PermissionDeniedError.code)
    late = ada.daemon.hostctl("submit", "--no-files", "true", env={**ada.env, "HOSTD_TOKEN": token})
    assert "may submit no more jobs" in late.stderr


def test_the_job_of_a_function_belongs_to_the_owner_of_its_app(lab):
    app = hostd.App(lab.ada.name)

    def start():
        job = hostd.Job.submit("true", cpu=0.1, no_files=True).wait()
        return job["owner"], job["state"]

    for name in ("allowed", "plain"):
        app.function(name=name, serialized=True, cpu=0.1, allow_submit=name == "allowed")(start)
    app.deploy(client=lab.ada.client)
    lab.ada.run("app", "share", app.name, "--with", lab.bo.name)
    try:
        assert lab.bo.json("call", f"{app.name}.allowed") == [lab.ada.name, "succeeded"]
        refused = lab.bo.daemon.hostctl("call", f"{app.name}.plain", env=lab.bo.env)
        assert "function plain may not submit jobs" in refused.stderr
    finally:
        lab.ada.run("-y", "app", "stop", app.name)


def test_a_shared_job_is_read_by_those_colleagues_alone_and_changed_by_none(lab, tmp_path):
    job = submit(lab.ada, f"echo {lab.ada.name} >model; echo curve >events.out.tfevents.1")
    output(job)
    ref = job.object_id
    reads = [
        lambda user: user.job(ref).download(tmp_path / uuid.uuid4().hex),
        lambda user: user.job(ref).provenance(),
        lambda user: user.job(ref).diff(job),
        lambda user: user.api.call(routes.choose_curves(body={"jobs": [ref]})),
        lambda user: user.client.read(
            routes.read_event_file(ref, path="/root/job/events.out.tfevents.1").path
        ),
        lambda user: output(submit(user, "cat /in/model", inputs={"/in": ref})),
        lambda user: output(user.job(ref).replay()),
    ]
    assert f"{lab.bo.name} (read)" in lab.ada.run("job", "share", ref, "--with", lab.bo.name).stdout

    assert lab.bo.job(ref).info()["access"] == "read"
    assert lab.bo.origins(f"{lab.ada.name}\n") == [(ref, "", "model")]
    assert lab.cy.origins(f"{lab.ada.name}\n") == []
    for read in reads:
        read(lab.bo)
        with pytest.raises(PermissionDeniedError):
            read(lab.cy)
    for change in (
        routes.rerun_job(ref),
        routes.open_job(ref),
        routes.purge_job(ref),
        routes.change_sharing(ref, body={"access": "read"}),
    ):
        with pytest.raises(PermissionDeniedError):
            lab.bo.api.call(change)
    job.share(undo=True)
    for read in reads:
        with pytest.raises(PermissionDeniedError):
            read(lab.bo)


def test_a_colleagues_replay_names_what_it_lacks_and_takes_their_own_values(lab):
    ada, bo = lab.ada, lab.bo
    volume, secret = ada.volume("--private", rows="rows"), secret_of(ada, "ada")
    first = submit(ada, "echo input >n")
    mounts = {"/v": hostd.Volume.from_name(volume, client=ada.client)}
    job = submit(
        ada,
        "echo $KEY $RATE $(cat /in/n /v/rows)",
        env={"RATE": "1"},
        secrets=[secret],
        volumes=mounts,
        inputs={"/in": first},
    )
    output(job)
    with pytest.warns(UserWarning, match="a replay lacks it"):
        job.share()

    lacks = f"secret {secret.name}; the private volume {volume} .*{first.object_id}.* --env RATE"
    with pytest.raises(PermissionDeniedError, match=lacks):
        bo.job(job.object_id).replay()
    ada.run("volume", "share", volume)
    first.share()
    own = secret_of(bo, "bo")
    replay = bo.run("-q", "job", "replay", job.object_id, "--env", "RATE=2", "--secret", own.name)
    assert output(bo.job(replay.stdout.strip())) == ["bo 2 input rows"]
    with pytest.warns(UserWarning, match="a replay lacks it: the private secret"):
        job.share(variables=True)
    assert output(bo.job(job.object_id).replay(secrets=[own])) == ["bo 1 input rows"]


@pytest.mark.parametrize("what", ["volume", "writing", "secret", "input", "class"])
def test_every_way_into_the_queue_has_the_rights_of_that_moment(lab, what):
    ada, bo = lab.ada, lab.bo
    if what == "input":
        source = submit(ada, "true")
        source.share()
        options = {"inputs": {"/in": source}}
        revoke = routes.change_sharing(source.object_id, body={"access": "none"})
    elif what == "class":
        lab.admin.call(routes.change_user(bo.name, body={"role": "operator"}))
        options = {"work_class": "urgent"}
        revoke = routes.change_user(bo.name, body={"role": "user"})
    else:
        if what == "secret":
            thing = secret_of(ada, "old")
            ada.run("secret", "share", thing.name)
            options = {"secrets": [thing]}
        else:
            thing = hostd.Volume.from_name(ada.volume(), client=ada.client)
            thing.share(change=True)
            options = {"volumes": {"/v": thing}}
        sharing = {"access": "read" if what == "writing" else "none"}
        revoke = routes.change_sharing(thing.hydrate().object_id, body=sharing)
    ended = submit(bo, "true", **options)
    held = submit(bo, "true", hold=True, **options)
    template = submit(bo, "true", schedule=RARELY, **options)
    output(ended)
    (number,) = stored(bo.daemon, "SELECT number FROM jobs WHERE id = ?", ended.object_id)

    lab.admin.call(revoke)

    reason = "needs the role operator" if what == "class" else f"belongs to {ada.name}"
    ways = [
        lambda: submit(bo, "true", **options),
        ended.rerun,
        lambda: ended.rerun(retries=1),
        lambda: lab.admin.call(routes.rerun_job(ended.object_id)),
        lambda: bo.api.call(routes.requeue_slurm_job(str(number))),
        held.release,
    ]
    if what != "writing":  # A replay writes to a copy.
        ways.append(ended.replay)
    for way in ways:
        with pytest.raises(PermissionDeniedError, match=reason):
            way()
    assert reason in run_now(bo, template).info()["reason"]


LATE_DRIVER = """
import sys, time, hostd
volume = hostd.Volume.from_name(sys.argv[1])
def tried(**options):
    try:
        return hostd.Job.submit("true", cpu=0.1, hold=True, **options).info()["cloud"]
    except hostd.exception.Error as error:
        return error.code
print(tried(volumes={"/v": volume}), tried(cloud="only"), flush=True)
while not volume.listdir("/"):
    time.sleep(0.1)
print(tried(volumes={"/v": volume}))
"""


def test_a_child_stays_in_the_lab_and_gets_no_volume_that_has_become_private(lab):
    name = f"{lab.bo.name}/{lab.bo.volume()}"
    lab.bo.run("volume", "share", name, "--with", lab.ada.name, "--change")
    (lab.ada.directory / "driver.py").write_text(LATE_DRIVER)
    volumes = {"/v": hostd.Volume.from_name(name, client=lab.ada.client)}
    parent = submit(
        lab.ada, f"python driver.py {name}", volumes=volumes, cloud="never", allow_submit=True
    )
    wait_for("the first children", lambda: any(e.stream == "stdout" for e in parent.logs.fetch()))
    lab.bo.run("volume", "unshare", name)
    lab.bo.put(name, new="confidential")
    assert output(parent) == ["never permission_denied", "permission_denied"]


def test_a_viewer_sees_neither_what_a_setup_exports_nor_the_names_of_files(lab):
    ada, viewer = lab.ada, lab.cy
    lab.admin.call(routes.change_user(viewer.name, body={"role": "viewer"}))
    (ada.directory / ".env").write_text("export WANDB_API_KEY=sesame-1\n")
    setups = ["source .env", "export OTHER=sesame-2 SWITCH=1"]
    with pytest.warns(UserWarning, match="has exported WANDB_API_KEY"):
        job = submit(ada, "echo $WANDB_API_KEY$OTHER | wc -c", setup=setups)
    assert output(job) == ["17"]
    image = job.info()["image_id"]

    assert ada.api.call(routes.show_image(image))["config"]["env"]["OTHER"] == "sesame-2"
    ada.run("image", "share", image)
    assert lab.bo.api.call(routes.show_image(image))["config"]["env"]["SWITCH"] == "1"
    builds = [
        f"/logs/{e['id']}"
        for e in viewer.api.call(routes.list_builds())["items"]
        if e["owner"] == ada.name
    ]
    for user in (viewer, lab.bo):
        for path in ("/images", f"/images/{image}", "/builds", "/events"):
            assert b"sesame" not in user.client.read(f"/api/v1{path}"), path
        for path in builds:
            with pytest.raises(PermissionDeniedError):
                user.client.read(f"/api/v1{path}")
        for request in (routes.list_job_files(job.object_id), routes.list_artifacts(job.object_id)):
            with pytest.raises(PermissionDeniedError):
                user.api.call(request)
    with pytest.raises(PermissionDeniedError):
        viewer.client.read(f"/api/v1/images/{image}/archive")


def test_the_files_of_a_call_are_recorded_with_its_caller_and_its_author(lab, daemon):
    app = hostd.App(lab.ada.name)

    @app.function(name="write", serialized=True, cpu=0.1)
    def write():
        Path(os.environ["HOSTD_OUTPUT"], "f").write_text("result")
        return hostd.current_function_call_id()

    app.deploy(client=lab.ada.client)
    lab.ada.run("app", "share", app.name, "--with", lab.bo.name)
    try:
        call = lab.bo.json("call", f"{app.name}.write")
    finally:
        lab.ada.run("-y", "app", "stop", app.name)
    owners = stored(daemon, "SELECT path FROM artifacts WHERE call_id = ?", f"owners of {call}")
    assert sorted(owners) == [lab.ada.name, lab.bo.name]
