"""A lab with default settings is left alone for two years, and still has one of everything."""

import json
import os
import time

import pytest

import hostd
from hostd.sdk.building import build_whole
from tests.cluster.lab import wait_for
from tests.support.small_lab import SmallLab

pytestmark = [pytest.mark.cluster, pytest.mark.root]

AWAY_S = 730 * 86_400
APP = """
import os, pathlib
import hostd

app = hostd.App("study")

@app.function()
def plot(count):
    print("plotting")
    for number in range(count):
        pathlib.Path(os.environ["HOSTD_OUTPUT"], f"{number or chr(10)}.txt").write_text(f"plot {number}")
    return bytes(range(256)) * 4_000

@app.function(restrict_modal_access=True)
def cannot_upload():
    pathlib.Path(os.environ["HOSTD_OUTPUT"], "lost").write_text("x")
"""
TRAIN = (
    'echo "weights $HOSTD_ATTEMPT" >model.pt; cat /data/set; echo "step=1 loss=0.25";'
    " echo 'step,loss' >metrics.csv; echo '1,0.25' >>metrics.csv"
)


def ended(lab, *words):
    job = lab.ctl(*words).split()[0 if words[0] == "submit" else -1]
    wait_for("the job's end", lambda: lab.api("GET", f"/jobs/{job}")["ended_at_us"], deadline_s=120)
    return job


def submit(lab, image, script, *options):
    words = ("--no-files", "--image", image, "--cpu", "0.1", *options)
    return ended(lab, "submit", *words, "--", "sh", "-c", script)


def fetched(lab, job, name, *options):
    target = lab.work / f"got-{os.urandom(4).hex()}"
    lab.ctl("job", "get", job, "--to", target, *options)
    return (target / name).read_text()


def bulk(text):
    return f"{text}\n".encode() * 50_000


def built(lab, text):
    image = hostd.Image.from_name("box").run_commands(f"yes {text} | head -n 50000 >/built")
    return build_whole(lab.host(1).client(), image, verbose=False)


def let_two_years_pass(lab):
    """The daemon's own record of the clock moves too, so that the time counts as uptime."""
    host = lab.host(1)
    host.stop()
    lab.set_clock(1, AWAY_S)
    record = {"wall_us": int((time.time() + AWAY_S) * 1e6), "jumps": []}
    (host.data_dir / "clock-jumps").write_text(json.dumps(record))
    host.start()
    assert "retention ignores" not in host.log_path.read_text()


def test_all_that_people_have_made_is_still_there():
    with SmallLab(1, clocks=True, has_base_image=True) as lab:
        client = lab.host(1).client()
        (lab.work / "set").write_text("samples\n")
        lab.ctl("volume", "create", "data")
        lab.ctl("volume", "put", "data", "set", "/set")
        unnamed, pinned = built(lab, "unnamed"), built(lab, "pinned")
        job = submit(lab, unnamed, TRAIN, "--volume", "data:/data")
        ended(lab, "job", "rerun", job)
        kept = submit(lab, pinned, "head -n 1 /built")
        lab.ctl("job", "keep", kept)
        lab.ctl("volume", "create", "small")
        lab.ctl("volume", "quota", "small", "1KiB")
        submit(lab, "box", "seq 9999 >/small/numbers", "--volume", "small:/small")
        (lab.work / "study.py").write_text(APP)
        lab.ctl("deploy", "study.py")
        call = hostd.Function.from_name("study", "plot", client=client).spawn(1_001)
        with pytest.raises(hostd.errors.InvalidError, match="were not kept"):
            hostd.Function.from_name("study", "cannot_upload", client=client).remote()
        wait_for("the call's end", lambda: len(call.artifacts()) == 1_001, deadline_s=120)
        wait_for(
            "its record", lambda: lab.api("GET", f"/calls/{call.object_id}")["state"] == "succeeded"
        )
        hostd.Dict.from_name("scores", create_if_missing=True, client=client)["best"] = 0.25
        queue = hostd.Queue.from_name("todo", create_if_missing=True, client=client)
        queue.put("lasting")
        queue.put("passing", partition="limited", partition_ttl=3_600)
        sandbox = hostd.Sandbox.create(
            "sleep", "600", image=hostd.Image.from_id(pinned), client=client
        )
        snapshot = sandbox.snapshot_filesystem().object_id
        sandbox.terminate()
        curves = lab.ctl("--json", "job", "compare", job)
        assert "0.25" in curves

        let_two_years_pass(lab)
        lab.ctl("-y", "image", "prune")
        lab.ctl("cas", "gc", "--grace", "1m")

        assert fetched(lab, job, "model.pt") == "weights 2\n"
        assert fetched(lab, job, "model.pt", "--attempt", "1") == "weights 1\n"
        assert "samples" in lab.ctl("logs", job)
        assert json.loads(lab.ctl("--json", "job", "compare", job)) == json.loads(curves)
        assert lab.ctl("volume", "conflicts", "small", "--get", "-").split()[-1] == "9999"
        assert call.get(timeout=60) == bytes(range(256)) * 4_000
        artifacts = {each.path: each for each in call.artifacts()}
        assert len(artifacts) == 1_001
        assert b"".join(artifacts["1000.txt"].read()) == b"plot 1000"
        assert b"".join(artifacts["\\x0a.txt"].read()) == b"plot 0"
        assert "plotting" in lab.ctl("logs", call.object_id)
        assert hostd.Dict.from_name("scores", client=client)["best"] == 0.25
        assert queue.get(block=False) == "lasting"
        assert queue.len(partition="limited") == 0
        assert "pinned" in lab.ctl("logs", submit(lab, snapshot, "head -n 1 /built"))

        # Only the image of the job that is not kept has gone, and nothing misses it.
        images = lab.ctl("-o", "id", "image", "list").split()
        assert (unnamed in images, pinned in images) == (False, True)
        assert not lab.blob_path(1, bulk("unnamed")).exists()
        assert lab.blob_path(1, bulk("pinned")).exists()
        assert "its image has expired" in lab.ctl("job", "show", job)
        for verb in ("rerun", "replay", "open"):
            assert "has expired" in lab.try_ctl("job", verb, job).stderr
        assert "has expired" in lab.try_ctl("--json", "job", "diff", job, kept).stdout
        checks = {e["id"]: e["status"] for e in lab.api("GET", "/cluster/check?fresh=1")["items"]}
        assert checks["content"] == "ok"
        assert job in lab.ctl("-o", "id", "job", "purge", "--older-than", "1y", "--dry-run")
        ended(lab, "job", "rerun", job, "--image", "box")
        assert fetched(lab, job, "model.pt") == "weights 3\n"

        plain = hostd.Function.from_name("study", "plot", client=client)
        plain.remote(2)
        assert len(lab.ctl("-o", "id", "calls", "purge", "--dry-run").split()) == 2
        assert lab.try_ctl("calls", "purge", "--older-than", "1y").returncode == 2
        assert "iB of 1 call" in lab.ctl("calls", "purge", "--older-than", "1y", "--yes")
        with pytest.raises(hostd.errors.OutputExpiredError):
            hostd.FunctionCall.from_id(call.object_id, client=client).get(timeout=60)
        assert call.artifacts() == []
        (recent,) = lab.ctl("-o", "id", "calls", "purge", "--dry-run").split()
        lab.ctl("calls", "purge", recent, "--yes")
        assert lab.ctl("-o", "id", "calls", "purge", "--dry-run") == ""
