"""Secrets, dicts, queues and volumes in real containers."""

from pathlib import Path

import pytest

import hostd


def test_functions_get_secrets_and_share_dicts_and_queues(daemon):
    import stateful

    with stateful.app.run():
        assert stateful.greet.remote() == ("hello", "env")
        stateful.results.clear()
        stateful.jobs.put_many([1, 2, 3, None])
        assert stateful.work.remote() == 3
    assert dict(stateful.results.items()) == {1: 1, 2: 4, 3: 9}
    hostd.Dict.delete("stateful-results")
    hostd.Queue.delete("stateful-jobs")


def read(volume, path):
    return b"".join(volume.read_file(path)).decode()


def test_volumes_are_written_committed_and_reloaded(daemon):
    import stateful

    data = stateful.data
    with stateful.app.run():
        assert stateful.look.remote("a/x") is None
        big = "big" * 100_000
        assert stateful.write.remote("a/x", big) == ["a"]
        assert read(data, "a/x") == big
        assert stateful.look.remote("a/x", reload=True) == big
        assert stateful.look_at_part.remote() == (["x"], "Read-only file system")
        with data.batch_upload() as batch:
            batch.put_file(__file__, "from-client")
        assert stateful.look.remote("from-client", hold="a/x") == Path(__file__).read_text()
        quota = f"/api/v1/volumes/{data.object_id}/quota"
        daemon.client().request("PUT", quota, {"size_bytes": 0})
        with pytest.raises(hostd.exception.QuotaExceededError):
            stateful.write.remote("over", "over")
        daemon.client().request("PUT", quota, {"size_bytes": None})
        stateful.write.remote("late", "late", commit=False)
        assert [read(data, name) for name in ("over", "late")] == ["over", "late"]
    hostd.Volume.delete("stateful-data")


def test_sandboxes_get_secrets_and_volumes(daemon):
    with hostd.Volume.ephemeral() as volume:
        box = hostd.Sandbox.create(
            secrets=[hostd.Secret.from_dict({"WORD": "hidden"})],
            volumes={"/data": volume},
            isolation="runc",
        )
        assert box.exec("sh", "-c", 'printf %s "$WORD" > /data/word; pwd').wait() == 0
        with volume.batch_upload() as batch:
            batch.put_file(__file__, "new")
        box.reload_volumes()
        assert box.exec("test", "-s", "/data/new").wait() == 0
        box.exec("sh", "-c", "echo last > /data/last").wait()
        box.terminate()
        assert read(volume, "word") == "hidden"
        assert read(volume, "last") == "last\n"


def test_a_commit_stands_when_the_disk_is_full_right_after_it(daemon):
    with (
        hostd.Volume.ephemeral() as volume,
        hostd.Sandbox.create(volumes={"/data": volume}, isolation="runc") as box,
    ):
        (note,) = daemon.data_dir.glob(f"rootfs/*{box.object_id[3:]}*/committed")
        (full := note.with_name(".committed")).symlink_to("/dev/full")
        assert box.exec("sh", "-c", "echo kept > /data/fresh").wait() == 0
        box.reload_volumes()
        assert read(volume, "fresh") == "kept\n"
        assert b"fresh" not in note.read_bytes()
        full.unlink()
        box.reload_volumes()
        assert b"fresh" in note.read_bytes(), "or the next daemon would commit it once more"


def test_a_shell_has_the_volumes_and_secrets_of_its_function(daemon):
    import stateful

    done = daemon.hostctl("shell", f"{stateful.__file__}::greet", "-c", "echo $GREETING")
    assert (done.stdout, done.returncode) == ("hello\n", 0), done.stderr
    assert daemon.hostctl("volume", "create", "mine").returncode == 0
    for text in ("echo kept > /mnt/mine/file", "cat /mnt/mine/file"):
        done = daemon.hostctl("shell", "--volume", "mine", "-c", text)
        assert done.returncode == 0, done.stderr
    assert done.stdout == "kept\n"
    assert daemon.hostctl("volume", "delete", "mine").returncode == 0


def test_code_in_containers_stays_in_its_environment(daemon):
    import bordered

    assert daemon.hostctl("environment", "create", "dev").returncode == 0
    for environment in ("main", "dev"):
        hostd.Secret.objects.create("bordered", {"A": "1"}, environment_name=environment)
    volume = hostd.Volume.from_name("bordered", create_if_missing=True)
    bordered.app.deploy()
    call = hostd.Function.from_name("bordered", "environment").spawn()
    assert call.get() == "main"
    with bordered.app.run(environment_name="dev"):
        assert bordered.environment.remote() == "dev"
        for what, argument in {
            "another name": "",
            "another id": bordered.own.object_id,
            "another call": call.object_id,
            "a cancel": call.object_id,
            "another function": "",
            "another volume": volume.object_id,
            "a secret": "",
            "no secret": "",
        }.items():
            told = bordered.attempt.remote(what, argument)
            assert told.startswith("PermissionDeniedError: "), (what, told)
    assert bordered.own["seen"] == "main"
    assert hostd.Dict.from_name("bordered", environment_name="dev")["seen"] == "dev"
    assert daemon.hostctl("app", "stop", "bordered").returncode == 0
