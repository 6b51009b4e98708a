"""What a release has stored, with its own daemon and client, opens whole in this version."""

import json
import shutil
import sqlite3
import subprocess
import tempfile
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import pytest

import hostd
from hostd.store import SCHEMA_VERSION
from tests.cluster.jobs import host_id_of
from tests.cluster.lab import wait_for
from tests.daemon_process import CACHE, ROOT, DaemonProcess, free_port
from tests.releases import LAST, SCHEMAS
from tests.support import data_of_0_6, data_of_0_7, data_of_people
from tests.support.backups import back_up, restored
from tests.support.released_daemon import released_daemon

FILL = """
import io, hostd
volume = hostd.Volume.from_name("data", create_if_missing=True)
with volume.batch_upload() as batch:
    for number in range(300):
        batch.put_file(io.BytesIO(b"%d" % number * 400), f"many/{number}")
for name in ("second", "third"):
    with volume.batch_upload() as batch:
        batch.put_file(io.BytesIO(name.encode() * 1000), name)
volume.remove_file("many/7")
hostd.Secret.objects.create("keys", {"KEY": "sesame"})
hostd.Dict.from_name("scores", create_if_missing=True)["ada"] = 3
image = hostd.Image.debian_slim().run_commands("echo built > /built").build()
script = "head -c 3000 /dev/urandom | base64; echo done; cp /built $HOSTD_OUTPUT/result"
job = hostd.Job.submit("sh", "-c", script, image=image, no_files=True)
job.wait()
print(job.object_id, image.object_id)
"""
FURNISH = """
set -e; cd; mkdir -p kept/empty kept/many /opt/tool
for n in $(seq 300); do seq $n 900 > kept/many/$n; done
head -c 3000000 /dev/urandom > kept/weights; touch -d 2020-01-02 kept/weights
echo thesis > kept/note; chmod 600 kept/note; ln -s note kept/link
echo 'echo tool' > /opt/tool/run; chmod 755 /opt/tool/run; rm /etc/issue
echo workspace > /results/from-workspace
"""
DESCRIBE = """
set -e; cd; find kept /opt/tool -printf '%p %y %m %U %l\\n' | sort
find kept /opt/tool -type f -printf '%p %Ts\\n' -exec cksum {} + | sort
ls /etc/issue*; cat /results/from-workspace
"""
TRAIN = "cat /results/rows /results/rows | tee model > /results/model"
SWEEP = "for n in 1 2 3; do echo epoch $n loss 0.{rate}$n; done"
FAILS_ONCE = "if test -e model; then echo second > model; else echo first > model; exit 1; fi"
PASSPHRASE = "a passphrase of the lab"
WAIT_FOR_FILE = "echo $$; until test -e /tmp/go; do sleep 0.1; done; echo $$ | tee pid"


def releases_since(oldest):
    """Return the releases from the newest on, so that each has the same place in all lists."""
    return [
        pytest.param(each, marks=() if each in (LAST, "0.3.0") else pytest.mark.long)
        for each in reversed(SCHEMAS)
        if SCHEMAS[each] >= SCHEMAS[oldest]
    ]


@pytest.fixture(scope="module", params=releases_since("0.2.0"))
def release(request):
    version = request.param
    CACHE.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=CACHE) as name:
        top = Path(name)
        (top / "passphrase").write_text(PASSPHRASE)
        listen = {"api.listen": f"127.0.0.1:{free_port()}"}
        daemon, python = released_daemon(version, top, **listen)
        with daemon:
            said = subprocess.check_output([*python, "-c", FILL], env=daemon.environ, text=True)
            assert daemon.client().request("GET", "/api/v1/status")["version"] == version
            job, image = said.split()[-2:]
            since_0_3 = (
                fill_since_0_3(daemon, python, top, image) if SCHEMAS[version] >= 4 else None
            )
            has_live_volume = SCHEMAS[version] >= 5
            if has_live_volume:
                fill_live_volume(daemon, python)
            since_0_5 = fill_since_0_5(daemon, python, image) if SCHEMAS[version] >= 6 else None
            since_0_6 = data_of_0_6.fill(daemon, python) if SCHEMAS[version] >= 7 else None
            since_0_7 = data_of_0_7.fill(daemon, python) if SCHEMAS[version] >= 8 else None
            if since_0_5:
                data_of_people.fill(daemon, python, top, since_0_5.tokens["ada"])
            back_up(daemon, top, "old-backup")
            if since_0_6:
                daemon.stop()
                data_of_0_6.hold_a_job_for_a_former_name(daemon, python)
                daemon.start()
                data_of_0_6.queue_a_build(daemon, python, top / "project")
        assert read(top / "data", "PRAGMA user_version") == SCHEMAS[version]
        yield SimpleNamespace(
            top=top,
            job=job,
            image=image,
            since_0_3=since_0_3,
            since_0_5=since_0_5,
            since_0_6=since_0_6,
            since_0_7=since_0_7,
            has_live_volume=has_live_volume,
        )


def fill_live_volume(daemon, python):
    write = ("submit", "--no-files", "--wait", "--volume", "runs:/runs", "seq 900 > /runs/steps")
    for words in (("volume", "create", "runs", "--live"), write):
        command = [*python, "-m", "hostd.cli", "-q", *words]
        subprocess.run(command, env=daemon.environ, check=True, timeout=300)


def fill_since_0_5(daemon, python, image):
    """Add a sweep's curves, an earlier attempt's files, and two users' secrets and image names."""

    def old(*words, **variables):
        command = [*python, "-m", "hostd.cli", "-qy", *words]
        environ = daemon.environ | variables
        return subprocess.check_output(command, env=environ, text=True, timeout=300)

    submit = ("submit", "--no-files", "--wait", "--cpu", "0.1", "--name")
    old(*submit, "sweep", "--each", "rate=1,2", "sh", "-c", SWEEP)
    old(*submit, "retried", "--resumable", "--retries", "1", "sh", "-c", FAILS_ONCE)
    tokens = {}
    for user in ("ada", "bob"):
        daemon.client().request("POST", "/api/v1/users", {"name": user})
        tokens[user] = daemon.client().request("POST", "/api/v1/tokens", {"user": user})["token"]
        access = {
            "HOSTD_URL": f"http://{daemon.settings['api.listen']}",
            "HOSTD_TOKEN": tokens[user],
        }
        old("secret", "create", "wandb", f"KEY=of-{user}", **access)
        old("image", "name", image, "mine", **access)
    wait_for("the curves", lambda: "0.23" in old("job", "compare", "sweep"))
    return SimpleNamespace(tokens=tokens)


def fill_since_0_3(daemon, python, top, image):
    """Add a stopped workspace, and a kept job whose version of a volume has been pruned."""

    def old(*words):
        command = [*python, "-m", "hostd.cli", "-qy", *map(str, words)]
        return subprocess.check_output(
            command, env=daemon.environ, stdin=subprocess.DEVNULL, text=True, timeout=300
        )

    def put_rows(text):
        (top / "rows").write_text(text)
        old("volume", "put", "-f", "results", top / "rows", "/rows")

    def train():
        job = old("submit", "--no-files", *mount, "sh", "-c", TRAIN).strip()
        old("attach", job)
        return job

    mount = ("--volume", "results:/results")
    old("volume", "create", "results")
    put_rows("first\n" * 500)
    kept = train()
    old("job", "keep", kept)
    put_rows("second\n" * 500)
    old("volume", "prune", "results")
    recorded = train()
    replay = old("job", "replay", kept).strip()
    old("attach", replay)
    put_rows("third\n")
    old("workspace", "create", "dev", "--image", image, *mount)
    old("ssh", "dev", FURNISH)
    files = old("ssh", "dev", DESCRIBE)
    old("workspace", "stop", "dev")
    wait_for("the saved log", lambda: read(top / "data", "SELECT count(blob) FROM job_logs"))
    versions = json.loads(old("--json", "volume", "versions", "results"))["items"]
    jobs = {kept: (1, "first\n"), recorded: (3, "second\n"), replay: (1, "first\n")}
    return SimpleNamespace(files=files, jobs=jobs, kept=kept, versions=versions)


def read(data_dir, sql):
    with closing(sqlite3.connect(f"file:{data_dir}/state.db?mode=ro", uri=True)) as db:
        return db.execute(sql).fetchone()[0]


def assert_whole(daemon, release):
    client = daemon.client()
    volume = hostd.Volume.from_name("data", client=client)
    assert len(volume.listdir("many")) == 299
    assert b"".join(volume.read_file("third")) == b"third" * 1000
    assert hostd.Dict.from_name("scores", client=client)["ada"] == 3
    with tempfile.TemporaryDirectory() as place:
        assert daemon.hostctl("job", "get", release.job, "--to", place).returncode == 0
        assert [each.read_text() for each in Path(place).rglob("result")] == ["built\n"]
    options = ("--image", release.image, "--secret", "keys", "--volume", "data:/data")
    script = "cat /built; echo $KEY | tr a-z A-Z; head -c 6 /data/second"
    done = daemon.hostctl("-q", "submit", "--no-files", "--wait", *options, "sh", "-c", script)
    assert done.stdout.split() == ["built", "SESAME", "second"], done.stderr
    if release.has_live_volume:
        job = ("submit", "--no-files", "--wait", "--volume", "runs:/runs", "wc -l < /runs/steps")
        assert output(daemon, *job) == "900\n"


def output(daemon, *words, **variables):
    done = daemon.hostctl("-qy", *words, env=variables, stdin=subprocess.DEVNULL)
    assert done.returncode == 0, done.stderr
    return done.stdout


def assert_jobs_are_replayed(daemon, made):
    versions = json.loads(output(daemon, "--json", "volume", "versions", "results"))["items"]
    assert [each["version"] for each in versions] == [each["version"] for each in made.versions]
    assert output(daemon, "-o", "id", "job", "keep").split() == [made.kept]
    for job_id, (version, row) in made.jobs.items():
        job = hostd.Job.from_id(job_id, daemon.client())
        assert [each["version"] for each in job.provenance()["volumes"]] == [version]
        replay = hostd.Job.from_id(output(daemon, "job", "replay", job_id).strip(), daemon.client())
        assert replay.wait(120)["state"] == "succeeded"
        with tempfile.TemporaryDirectory() as place:
            replay.download(place, "model")
            assert Path(place, "model").read_text() == row * 1000
            origins = hostd.Job.origins(Path(place, "model"), client=daemon.client())
        assert job_id in [each.object_id for each in origins]


def assert_volume_of_0_7_is_whole(daemon, release):
    job = ("submit", "--no-files", "--wait", "--volume", "tables:/tables", "sh", "-c")
    assert output(daemon, *job, data_of_0_7.DESCRIBE).strip() == release.since_0_7.files


def copy_of_data(release, name):
    """Return a data directory as the release has left it."""
    subprocess.run(["cp", "-a", release.top / "data", release.top / name], check=True)
    return release.top / name


def last_line(daemon, release):
    return daemon.hostctl("logs", release.job).stdout.splitlines()[-1]


@pytest.mark.long
def test_its_full_backup_is_restored(release):
    with restored(release.top, "old-backup") as daemon:
        assert_whole(daemon, release)
        if release.since_0_3:
            assert last_line(daemon, release) == "done"
            assert_jobs_are_replayed(daemon, release.since_0_3)
            output(daemon, "workspace", "move", "dev", host_id_of(daemon))
            assert output(daemon, "ssh", "dev", DESCRIBE) == release.since_0_3.files
        if release.since_0_7:
            assert_volume_of_0_7_is_whole(daemon, release)


def test_its_data_directory_opens_and_its_jobs_logs_are_saved(release):
    data = copy_of_data(release, "opened")
    with DaemonProcess(data) as daemon:
        assert read(data, "PRAGMA user_version") == SCHEMA_VERSION
        wait_for("the saved log", lambda: read(data, "SELECT count(blob) FROM job_logs"))
        assert_whole(daemon, release)
        if release.since_0_3:
            assert_jobs_are_replayed(daemon, release.since_0_3)
    shutil.rmtree(data / "logs")
    with DaemonProcess(data) as daemon:
        assert last_line(daemon, release) == "done"


@pytest.mark.long
def test_a_backup_after_the_upgrade_has_its_jobs_logs(release):
    data = copy_of_data(release, "backed-up")
    with DaemonProcess(data) as daemon:
        wait_for("the saved log", lambda: read(data, "SELECT count(blob) FROM job_logs"))
        back_up(daemon, release.top, "new-backup")
    with restored(release.top, "new-backup") as daemon:
        assert last_line(daemon, release) == "done"


@pytest.mark.parametrize("release", releases_since("0.3.0"), indirect=True)
@pytest.mark.parametrize("source", [pytest.param("home", marks=pytest.mark.long), "saved-copy"])
def test_its_workspace_starts_and_is_saved_again(release, source):
    data = copy_of_data(release, source)
    if source == "saved-copy":
        shutil.rmtree(data / "workspaces")
    with DaemonProcess(data) as daemon:
        assert output(daemon, "ssh", "dev", DESCRIBE) == release.since_0_3.files
        output(
            daemon, "ssh", "dev", "echo more | tee -a ~/kept/note /opt/tool/new; rm ~/kept/many/7"
        )
        changed = output(daemon, "ssh", "dev", DESCRIBE)
        output(daemon, "workspace", "stop", "dev")
    shutil.rmtree(data / "workspaces")
    with DaemonProcess(data) as daemon:
        assert output(daemon, "ssh", "dev", DESCRIBE) == changed


@pytest.mark.parametrize("release", releases_since("0.5.0"), indirect=True)
def test_its_curves_earlier_attempts_and_users_own_names_open(release, tmp_path):
    data, address = copy_of_data(release, "results"), f"127.0.0.1:{free_port()}"
    with DaemonProcess(data, **{"api.listen": address}) as daemon:
        table = output(daemon, "job", "compare", "sweep")
        assert {"0.13", "0.23"} <= set(table.split())
        assert [line.split()[-1] for line in table.splitlines()[1:]] == ["0.11", "0.21"]
        output(daemon, "job", "get", "retried", "--attempt", "1", "--to", str(tmp_path))
        assert [each.read_text() for each in tmp_path.rglob("model")] == ["first\n"]
        job = ("submit", "--no-files", "--wait", "--image", "mine", "--secret", "wandb")
        for user, token in release.since_0_5.tokens.items():
            access = {"HOSTD_URL": f"http://{address}", "HOSTD_TOKEN": token}
            said = output(daemon, *job, "cat /built; echo ${KEY#of-}", **access)
            assert said == f"built\n{user}\n"


@pytest.mark.parametrize("release", releases_since("0.5.0"), indirect=True)
def test_its_things_keep_the_access_that_they_had_and_new_ones_are_private(release):
    data, address = copy_of_data(release, "people"), f"127.0.0.1:{free_port()}"
    with DaemonProcess(data, **{"api.listen": address}) as daemon:

        def run(user, line):
            token = release.since_0_5.tokens[user]
            access = {"HOSTD_URL": f"http://{address}", "HOSTD_TOKEN": token}
            return daemon.hostctl("-y", *line.split(), env=access, cwd=release.top)

        wait_for("her log", lambda: "said" in run("bob", "logs ada/hers").stdout)
        assert run("ada", "submit --no-files --wait --name new true").returncode == 0
        allowed = ("volume put open passphrase", "dict items table", "call board.answer")
        refused = ("volume ls ada/closed", "job get ada/hers", "app stop board", "logs ada/new")
        lines = (*allowed, *refused)
        assert tuple(each for each in lines if run("bob", each).returncode == 0) == allowed
        assert run("ada", "job unshare hers").returncode == 0
        assert "belongs to ada" in run("bob", "logs ada/hers").stderr


@pytest.fixture(scope="module")
def upgraded(release):
    data = copy_of_data(release, "upgraded")
    assert read(data, "SELECT count(*) FROM former_host_names") == 1
    assert read(data, "SELECT count(*) FROM jobs WHERE name = 'unbuilt' AND NOT ended_at_us") == 1
    with DaemonProcess(data) as daemon:
        assert read(data, "PRAGMA user_version") == SCHEMA_VERSION
        yield daemon


@pytest.mark.parametrize("release", releases_since("0.6.0"), indirect=True)
class TestDataThatIsNewIn06:
    def test_purged_files_stay_purged_and_a_changed_input_is_kept(self, upgraded, tmp_path):
        purged = upgraded.hostctl("job", "get", "tasks_0", "--to", str(tmp_path))
        assert "were purged" in purged.stderr
        assert list(tmp_path.iterdir()) == []
        assert "model" in output(upgraded, "job", "get", "tasks_1", "--list")
        output(upgraded, "job", "get", "tuned", "--to", str(tmp_path))
        assert (tmp_path / "hostd-inputs/in/model").read_text() == "tuned\n"

    def test_a_failed_input_is_retried(self, release, upgraded):
        hostd.Dict.from_name("scores", client=upgraded.client())["mended"] = True
        output(upgraded, "calls", "retry", release.since_0_6.call)
        call = hostd.FunctionCall.from_id(release.since_0_6.call, upgraded.client())
        assert list(call.iter()) == ["GOOD", "BAD"]

    def test_a_job_finds_its_host_by_a_former_name(self, upgraded):
        output(upgraded, "job", "release", "for-host")
        assert output(upgraded, "attach", "for-host") == "ran\n"

    def test_a_queued_job_gets_its_image_from_its_recipe(self, upgraded):
        assert output(upgraded, "attach", "unbuilt").endswith("from the recipe\n")


@pytest.mark.parametrize("release", releases_since("0.7.0"), indirect=True)
class TestDataThatIsNewIn07:
    def test_a_job_keeps_its_time_in_the_kernel(self, release, upgraded):
        assert data_of_0_7.system_s_of(upgraded, "busy") == release.since_0_7.system_s > 0

    def test_a_stated_score_ranks_the_runs_as_before(self, release, upgraded):
        assert output(upgraded, "job", "compare", "scored").strip() == release.since_0_7.comparison

    def test_a_file_in_pieces_and_a_name_that_is_not_utf_8_are_read(self, release, upgraded):
        assert_volume_of_0_7_is_whole(upgraded, release)


@pytest.mark.long
@pytest.mark.parametrize("release", ["0.6.0"], indirect=True)
def test_the_limit_in_bytes_spares_the_versions_from_before_it_existed(upgraded):
    def versions():
        items = json.loads(output(upgraded, "--json", "volume", "versions", "models"))["items"]
        return [each["version"] for each in items]

    before = versions()
    assert len(before) == data_of_0_6.REWRITES
    job = ("submit", "--no-files", "--wait", "--volume", "models:/models", "sh", "-c")
    for number in range(4):
        output(upgraded, *job, data_of_0_6.REWRITE, f"new{number}")
    wait_for("the limit", lambda: len(versions()) == len(before) + 3)
    assert versions()[3:] == before


@pytest.fixture
def top():
    CACHE.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=CACHE) as name:
        yield Path(name)


def test_a_job_of_the_last_release_keeps_its_process_through_the_migration(top):
    daemon, python = released_daemon(LAST, top)
    with daemon:
        old = data_of_0_6.Client(daemon, python)
        old.submit("lasting", "sh", "-c", WAIT_FOR_FILE)
        pid = wait_for("its first line", lambda: old("logs", "lasting"))
        daemon.kill9()
        daemon.use_source(ROOT)
        daemon.start()
        output(daemon, "exec", "lasting", "touch", "/tmp/go")
        assert output(daemon, "attach", "lasting").split() == [pid, pid]
        assert read(top / "data", "SELECT count(*) FROM job_attempts") == 1


@pytest.mark.long
def test_ended_jobs_of_0_1_are_listed_with_their_logs_and_files_and_a_queued_one_runs(top):
    daemon, python = released_daemon("0.1.0", top)
    with daemon:

        def old(*words):
            command = [*python, "-m", "hostd.cli", "-q", *words]
            done = subprocess.run(command, env=daemon.environ, capture_output=True, timeout=300)
            return done.stdout.decode().strip()

        def submit(name, script):
            return old("submit", "--no-files", "--name", name, "sh", "-c", script)

        old("attach", submit("good", "echo 1 > $HOSTD_OUTPUT/loss; echo said"))
        old("attach", submit("bad", "exit 3"))
        unfinished = submit("open", "sleep 5")
        daemon.stop()
        daemon.use_source(ROOT)
        daemon.start()
        jobs = json.loads(output(daemon, "--json", "job", "list", "--all"))["items"]
        ends = {each["name"]: (each["state"], each["exit_status"]) for each in jobs}
        assert ends == {"good": ("succeeded", 0), "bad": ("failed", 3)}
        assert output(daemon, "logs", "good") == "said\n"
        output(daemon, "job", "get", "good", "--to", str(top / "got"))
        assert (top / "got/loss").read_text() == "1\n"
        assert hostd.FunctionCall.from_id(unfinished, daemon.client()).get(120).code == 0
