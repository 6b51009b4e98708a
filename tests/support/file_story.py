"""A seeded story of writers that share a volume, and a plain model of what must be left of it.

Each write is a line that no other write has. A plain directory would keep it until somebody
destroys it on purpose. If the volume lacks it, its writer must have failed, and a conflict must
have it. To add a step, add a method to ``Story`` and its weight to ``STEPS``.
"""

import io
import itertools
import json
import random
import subprocess
import time
from contextlib import suppress
from urllib.parse import quote

import hostd
from hostd.errors import ConflictError, NotFoundError, QuotaExceededError
from hostd.model.conflicts import RECOVERY
from tests.cluster.jobs import host_id_of
from tests.cluster.lab import wait_for
from tests.daemon_process import ROOT
from tests.support.returning_hosts import given_up, wait_for_last_saves

WRITER = (ROOT / "tests/cluster/programs/file_writer.py").read_text()
FILES = ("table", "runs/model", "runs/log", "runs/plots/loss", "data/labels")
DIRECTORIES = ("runs", "runs/plots", "data")
OWN_PLACES = ("/root/notes", "/opt/tools")
"""A workspace's home, and a place in its image."""
UNTIL_TOLD = "until [ -e /tmp/end ]; do sleep 0.1; done"
STEPS = {
    "change_in_workspace": 7,
    "change_in_job": 7,
    "change_by_client": 3,
    "change_in_function": 3,
    "change_in_map": 2,
    "change_own_files": 2,
    "end_job": 2,
    "let_commits_happen": 2,
    "stop_workspace": 1,
    "move_workspace": 1,
    "switch_quota": 1,
    "kill_daemon": 1,
}
STORE_STEPS = {"collect_garbage": 1, "lose_copies": 1}
FAULTS = {"fill_disk": 1, "lose_leader": 1, "cut_power": 1, "give_up_host": 1}
"""These need a ``SmallLab`` whose second host has a disk of its own."""


class Story:
    """Two workspaces, jobs, an array, a function and a client on a lab of two hosts."""

    is_live = False

    def __init__(self, lab, image, seed):
        self.lab, self.dice, self.name = (
            lab,
            random.Random(seed),
            f"{type(self).__name__}-{seed}".lower(),
        )
        self.host, self.image, self.log = lab.hosts[0], image, []
        self.function, self.failed_containers = None, set()
        self.host_ids = [host_id_of(each) for each in lab.hosts]
        self.lines = (f"line-{number}" for number in itertools.count())
        self.began_s = time.time()
        self.written, self.destroyed = set(), set()
        self.workspaces, self.tasks, self.has_quota = [], [], False
        self.volume = hostd.Volume.from_name(
            self.name, create_if_missing=True, live=self.is_live, client=self.host.client()
        )
        self.route = f"/volumes/{self.volume.object_id}"

    def __enter__(self):
        mount = {"kind": "volume", "path": "/data", "volume_id": self.volume.object_id}
        for number, host_id in enumerate(self.places()):
            wanted = {
                "name": f"{self.name}-{number}",
                "image_id": self.image,
                "hosts": [host_id],
                "mounts": [mount],
            }
            self.workspaces.append(self.ask("POST", "/workspaces", wanted)["id"])
            self.enter(self.workspaces[-1])
        self.submit(tasks=2)
        return self

    def __exit__(self, _kind, error, _traceback):
        print("\n".join(self.log))
        if isinstance(error, KeyboardInterrupt):
            return  # A host may be down, and its error would hide Ctrl-C. The lab ends all work.
        self.host.hostctl("-y", "app", "stop", self.name)
        for task in self.tasks:
            self.host.hostctl("job", "cancel", task)
        for workspace in self.workspaces:
            self.ask("DELETE", f"/workspaces/{workspace}")

    def tell(self, length, steps=STEPS | STORE_STEPS | FAULTS):
        for step in self.dice.choices(list(steps), list(steps.values()), k=length):
            self.log.append(step)
            getattr(self, step)()
        while self.tasks:
            self.end_job()

    # --- the steps ---------------------------------------------------------------------------------

    def change_in_workspace(self):
        self.change(self.enter(self.dice.choice(self.workspaces)), "/data")

    def change_own_files(self):
        self.change(self.enter(self.dice.choice(self.workspaces)), self.dice.choice(OWN_PLACES))

    def change_in_job(self):
        if not self.tasks or (len(self.tasks) < 4 and self.dice.random() < 0.3):
            self.submit(tasks=1)
        self.change(self.dice.choice(self.tasks), "/data")

    def change_in_function(self):
        """A warm container sees what a client sees, and commits before it returns."""
        if not (self.is_live or self.has_quota):
            present = self.lines_now() - self.destroyed
            (call,) = self.call_function(1)
            assert present <= set(call["saw"])
            if not call["has_failed"]:
                assert set(call["written"]) - self.destroyed <= self.lines_now()

    def change_in_map(self):
        if not (self.is_live or self.has_quota):
            self.call_function(4)

    def change_by_client(self):
        """A client works on the newest version, so it has seen the one before its own."""
        removes, line = self.dice.random() < 0.3, next(self.lines)
        path = self.dice.choice(FILES + DIRECTORIES * removes)
        self.log.append(f"  {'remove' if removes else line} {path}")
        before = self.seen_by_client(path)
        with suppress(FileNotFoundError, QuotaExceededError):
            if removes:
                self.volume.remove_file(path, recursive=True)
            else:
                with self.volume.batch_upload(force=True) as batch:
                    batch.put_file(io.BytesIO(f"{line}\n".encode()), path)
                self.written.add(line)
            with suppress(NotFoundError):
                self.destroyed |= before()

    def seen_by_client(self, path):
        """Return a function that tells, after a client's change, which lines it has replaced."""

        def lines():
            versions = self.ask("GET", f"{self.route}/versions")["items"]
            own = next(each["version"] for each in versions if not each["writer"])
            return self.lines_in(path, f"version={own - 1}")

        return lines

    def end_job(self):
        if self.tasks:
            task = self.tasks.pop(self.dice.randrange(len(self.tasks)))
            self.host.hostctl("exec", task, "--", "touch", "/tmp/end", stdin=subprocess.DEVNULL)
            wait_for("the job's end", lambda: self.ask("GET", f"/jobs/{task}")["ended_at_us"])

    def let_commits_happen(self):
        time.sleep(self.dice.uniform(0.5, 3))

    def stop_workspace(self):
        self.ask("POST", f"/workspaces/{self.dice.choice(self.workspaces)}/stop")

    def move_workspace(self):
        path = f"/workspaces/{self.dice.choice(self.workspaces)}"
        (other,) = set(self.host_ids) - {self.ask("GET", path)["host_id"]}
        self.ask("POST", f"{path}/move", {"host": other})

    def switch_quota(self):
        self.has_quota = not self.has_quota
        self.ask("PUT", f"{self.route}/quota", {"size_bytes": 1 if self.has_quota else None})

    def collect_garbage(self):
        self.ask("POST", f"/hosts/{self.dice.choice(self.host_ids)}/cas/gc", {"grace_s": 60})

    def lose_copies(self):
        """One disk loses the story's files that the other has too, and the repair restores them."""
        loser, other = (
            each.data_dir / "cas/objects" for each in self.dice.sample(self.lab.hosts, 2)
        )
        for path in loser.glob("*/*"):
            with suppress(FileNotFoundError):
                is_new = path.stat().st_mtime > self.began_s
                if (
                    is_new
                    and (other / path.relative_to(loser)).exists()
                    and b"line-" in path.read_bytes()[:16]
                ):
                    path.unlink()
        self.lab.wait_for_copies()

    def kill_daemon(self):
        running = self.running()
        (host := self.dice.choice(self.lab.hosts)).kill9()
        host.start()
        self.wait_for_work(running)

    def fill_disk(self):
        """A job writes and ends just as the disk fills."""
        self.change_in_job()
        with self.lab.full_disk(2):
            task = self.tasks.pop()
            self.host.hostctl("exec", task, "--", "touch", "/tmp/end", stdin=subprocess.DEVNULL)
            self.let_commits_happen()
        wait_for("the job's end", lambda: self.ask("GET", f"/jobs/{task}")["ended_at_us"])
        self.lab.wait_for_copies()
        wait_for("the room", self.has_room)

    def has_room(self):
        hosts = self.ask("GET", "/hosts")["items"]
        return all(each["usage"]["disk_free_bytes"] > 2**28 for each in hosts)

    def lose_leader(self):
        """A job writes, and ends while the leader is gone."""
        self.change_in_job()
        task = self.tasks.pop()
        running = self.running()
        last = self.ask("GET", f"/jobs/{task}")["attempts"][-1]
        run_dir = self.lab.hosts[self.host_ids.index(last["host_id"])].run_dir
        (leader := self.lab.leader()).kill9()
        (run_dir / "rootfs" / last["container_id"] / "tmp/end").touch()
        self.let_commits_happen()
        leader.start()
        self.wait_for_work(running)
        wait_for("the job's end", lambda: self.ask("GET", f"/jobs/{task}")["ended_at_us"])

    def cut_power(self):
        """The model knows nothing of unsynced files, so the disk is synced first."""
        self.change_in_workspace()
        subprocess.run(["sync", "-f", self.lab.host(2).data_dir], check=True, timeout=120)
        with self.lab.switched_off(2):
            pass
        self.wait_for_work(self.tasks)
        for workspace in self.workspaces:
            path = f"/workspaces/{workspace}"
            if self.ask("GET", path)["host_id"] == self.host_ids[1]:
                wait_for("its end", lambda at=path: self.ask("GET", at)["state"] == "stopped")
        self.lab.wait_for_copies()

    def give_up_host(self):
        """A job writes while its host is cut off, and a client's later file outlasts its return."""
        if self.is_live or self.lab.leader() is not self.host:
            return  # The volume, or the lab's only vote, may be on the second host.
        if self.has_quota:
            self.switch_quota()
        self.submit(tasks=1, host_id=self.host_ids[1])
        container = self.ask("GET", f"/jobs/{self.tasks[-1]}")["attempts"][-1]["container_id"]
        (mounted,) = self.lab.host(2).run_dir.glob(f"rootfs/{container}-v0-*")
        stale, final = next(self.lines), next(self.lines)
        with given_up(self.lab, 2):
            with self.volume.batch_upload() as batch:
                batch.put_file(io.BytesIO(f"{final}\n".encode()), final)
            (mounted / final).write_text(f"{stale}\n")
            layers = [each.name for each in self.lab.host(2).data_dir.glob("rootfs/ct-*")]
        self.written |= {stale, final}
        for layer in layers:
            wait_for_last_saves(self.lab.host(2), layer)
        self.wait_for_work(self.tasks)
        self.lab.wait_for_copies()
        assert self.lines_of(final, "") == {final}

    def running(self):
        shown = (self.ask("GET", f"/workspaces/{each}") for each in self.workspaces)
        return [*self.tasks, *(e["container_id"] for e in shown if e["state"] == "running")]

    def wait_for_work(self, running):
        wait_for("both hosts", lambda: all(map(self.lab.is_whole, self.lab.hosts)))
        for each in list(running):
            wait_for(f"the adoption of {each}", lambda each=each: self.runs_or_has_failed(each))

    def runs_or_has_failed(self, work):
        """The recovered files of a job may collide, and then it does not start again."""
        if work in self.tasks and self.ask("GET", f"/jobs/{work}")["state"] == "failed":
            self.tasks.remove(work)
            return True
        return not self.host.hostctl("exec", work, "true", stdin=subprocess.DEVNULL).returncode

    # --- what is left ------------------------------------------------------------------------------

    def wait_until_workspaces_see_the_volume(self):
        if self.has_quota:
            self.switch_quota()
        containers = list(map(self.enter, self.workspaces))
        for container in containers:  # This commits, and so decides the workspace's collisions.
            self.run("exec", container, "--", "hostctl", "volume", "ls", self.name)
        for container in containers:
            wait_for(
                f"{container} has the volume's files",
                lambda at=container: self.lines_at(at, "/data") == self.lines_in("/"),
            )

    def lost_in_silence(self):
        """Stop the workspaces, and return the lines that are neither there nor accounted for."""
        readable = set()
        for workspace in self.workspaces:
            readable |= self.lines_at(self.enter(workspace), *OWN_PLACES)
            self.ask("POST", f"/workspaces/{workspace}/stop")
        return self.written - readable - self.lines_in("/") - self.destroyed - self.reported()

    def reported(self):
        """Return the lines of the conflicts whose writers have failed."""
        lines = set()
        for each in self.ask("GET", f"{self.route}/conflicts")["items"]:
            self.log.append(f"conflict {each}")
            if each["kind"] != "not_deleted" and self.has_failed(each):
                lines |= self.lines_of(each["path"], f"conflict={each['id']}")
        return lines

    def has_failed(self, conflict):
        if conflict["lost_to"]["title"] == RECOVERY.title:
            return True  # The file has shrunk, and this is the copy from before the power cut.
        work, container = (conflict["written_by"][key] for key in ("work_id", "container_id"))
        if work.startswith("ws-"):  # A workspace has no result that could fail.
            warnings = self.ask("GET", f"/workspaces/{work}")["warnings"]
            return any(f"volume conflicts {self.name}" in text for text in warnings)
        if work == container:
            return container in self.failed_containers
        attempts = self.ask("GET", f"/jobs/{work}")["attempts"]
        (outcome,) = (each["outcome"] for each in attempts if each["container_id"] == container)
        return outcome in ("failed", "lost")

    # --- how it is done ----------------------------------------------------------------------------

    def places(self):
        """Return the hosts of the two workspaces. Jobs run there too."""
        return self.host_ids

    def ask(self, method, path, body=None):
        return self.host.client().request(method, f"/api/v1{path}", body, timeout=280)

    def run(self, *words):
        done = self.host.hostctl("-q", *words, stdin=subprocess.DEVNULL)
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()

    def enter(self, workspace):
        return self.ask("POST", f"/workspaces/{workspace}/start")["container_id"]

    def submit(self, *, tasks, host_id=None):
        options = (
            ("--array", f"1-{tasks}")
            if tasks > 1
            else ("--host", host_id or self.dice.choice(self.places()))
        )
        job = self.run(
            "submit",
            "--no-files",
            "--cpu",
            "0.1",
            "--volume",
            f"{self.name}:/data",
            *options,
            UNTIL_TOLD,
        )
        for task in [f"{job}_{n}" for n in range(1, tasks + 1)] if tasks > 1 else [job]:
            self.tasks.append(task)
            wait_for(
                f"the start of {task}",
                lambda task=task: (
                    not self.host.hostctl("exec", task, "true", stdin=subprocess.DEVNULL).returncode
                ),
            )

    def random_changes(self):
        steps = []
        for verb in self.dice.choices(["write", "append", "rename", "delete"], [3, 5, 1, 1], k=3):
            names = FILES + DIRECTORIES * 2 * (verb in ("rename", "delete"))
            steps.append(
                (verb, self.dice.choice(names), next(self.lines), self.dice.choice((0, 3_000)))
            )
        return json.dumps(steps)

    def change(self, container, top):
        steps = self.random_changes()
        said = self.run("exec", container, "--", "python", "-c", WRITER, top, steps)
        self.log.append(f"  {container} {top} {steps}: {said}")
        written, destroyed = json.loads(said)
        self.written.update(written)
        self.destroyed.update(destroyed)

    def deploy(self):
        """The function reports through a host directory, since a failed input returns nothing."""
        app, program = hostd.App(self.name), WRITER
        volumes = {"/data": self.volume, "/s": hostd.HostDirectory(str(self.lab.shared))}

        @app.function(serialized=True, cpu=0.1, volumes=volumes, max_containers=2)
        def change(report, steps):
            import os
            import pathlib
            import sys

            files = [each for each in pathlib.Path("/data").rglob("*") if each.is_file()]
            saw = [line for each in files for line in each.read_text().split()]
            said = subprocess.check_output([sys.executable, "-c", program, "/data", steps])
            found = dict(zip(("written", "destroyed"), json.loads(said), strict=True))
            found |= {"saw": saw, "container": os.environ["HOSTD_CONTAINER_ID"]}
            pathlib.Path("/s", report).write_text(json.dumps(found))

        app.deploy(client=self.host.client())
        return change

    def call_function(self, count):
        self.function = self.function or self.deploy()
        reports = [f"{self.name}-{next(self.lines)}" for _ in range(count)]
        steps = [self.random_changes() for _ in reports]
        calls = []
        for number, error in enumerate(self.function.map(reports, steps, return_exceptions=True)):
            assert error is None or isinstance(error, ConflictError), error
            call = json.loads((self.lab.shared / reports[number]).read_text())
            self.log.append(f"  {steps[number]}: {call} {error}")
            self.written.update(call["written"])
            self.destroyed.update(call["destroyed"])
            if error is not None:
                self.failed_containers.add(call["container"])
            calls.append(call | {"has_failed": error is not None})
        return calls

    def lines_at(self, container, *places):
        script = 'find "$@" -type f -exec cat {} + 2>/dev/null; true'
        return set(self.run("exec", container, "--", "sh", "-c", script, "sh", *places).split())

    def lines_now(self):
        """Return the lines of the newest version. A background commit may move a listed file."""
        for _ in range(5):
            with suppress(NotFoundError):
                return self.lines_in("/")
        return self.lines_in("/")

    def lines_in(self, path, query=""):
        listed = self.ask("GET", f"{self.route}/files?recursive=1&path={quote(path)}&{query}")
        files = (each["path"] for each in listed["items"] if each["type"] == "file")
        return {line for each in files for line in self.lines_of(each, query)}

    def lines_of(self, path, query):
        route = f"/api/v1{self.route}/content?path={quote(path)}&{query}"
        return set(b"".join(self.host.client().chunks("GET", route)).decode().split())


class LiveStory(Story):
    """The same on a live volume, where every writer has seen all that it replaces."""

    is_live = True

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.move_volume(self.dice.choice(self.host_ids))

    def move_volume(self, host_id):
        self.is_shared = self.ask("POST", f"{self.route}/move", {"host": host_id})["is_shared"]
        self.volume_host = host_id

    def places(self):
        return self.host_ids if self.is_shared else [self.volume_host] * 2

    def move_workspace(self):
        """The volume moves, and the workspaces follow it."""
        while self.tasks:
            self.end_job()
        for workspace in self.workspaces:
            self.ask("POST", f"/workspaces/{workspace}/stop")
        self.move_volume(*set(self.host_ids) - {self.volume_host})
        for workspace in () if self.is_shared else self.workspaces:
            self.ask("POST", f"/workspaces/{workspace}/move", {"host": self.volume_host})

    def seen_by_client(self, path):
        seen = self.lines_at(self.enter(self.workspaces[0]), f"/data/{path}")
        return lambda: seen

    def reported(self):
        """Only a power cut makes conflicts, with the saved copies of files that have shrunk."""
        conflicts = self.ask("GET", f"{self.route}/conflicts")["items"]
        assert [each for each in conflicts if each["lost_to"]["title"] != RECOVERY.title] == []
        return set()
