"""A seeded story of impatient people, whose steps run in a volume and in a plain directory alike.

They queue jobs without dependencies, cancel, resubmit and purge, and they never wait for a save.
The plain directory runs one step after the other. Whatever differs must be the work of a job that
has failed, and whose files can be fetched.
"""

import itertools
import random
import shutil
import subprocess
from contextlib import ExitStack
from dataclasses import dataclass

import hostd
from tests.cluster.jobs import only_open
from tests.cluster.lab import wait_for

FILES = ("model", "ledger", "runs/best", "runs/log")
SLOW_MBIT_PER_S = 8
BALLAST = "head -c 3000000 /dev/urandom >ballast"
"""This file makes a commit from the second host take three seconds. Its content is not compared."""
LOOK = "echo saw $(find . -type f ! -name ballast | sort | xargs -r grep -H .)"
STEPS = {
    "queue_stages": 3,
    "queue_array": 1,
    "follow_on_other_host": 2,
    "change_by_client": 2,
    "cancel_and_resubmit": 2,
    "cancel_for_a_checkpoint": 1,
    "append_at_once": 1,
    "call_warm_functions": 2,
    "map_over_files": 1,
    "ask_a_server": 1,
    "append_under_a_lock": 1,
    "purge": 1,
}


@dataclass
class Difference:
    """Something that hostd has done otherwise than the plain directory."""

    what: str
    plain: object
    found: object


class ImpatientStory:
    """Needs a ``SmallLab`` of two hosts with the base image, whose first one leads."""

    def __init__(self, lab, seed):
        self.lab, self.dice, self.name = lab, random.Random(seed), f"impatient-{seed}"
        self.words = (f"word-{number}" for number in itertools.count())
        self.plain = lab.work / self.name
        self.log, self.differences = [], []
        self.sights = {}
        """What each job must print, in any order of its tasks."""
        self.stack = ExitStack()
        self.functions = []

    def __enter__(self):
        self.plain.mkdir()
        self.lab.ctl("volume", "create", self.name)
        path = f"/hosts/{self.lab.id(2)}"
        self.cores = wait_for("its report", lambda: self.lab.api("GET", path)["usage"])["cpu_count"]
        self.lab.throttle(1, SLOW_MBIT_PER_S)
        self.stack.callback(self.lab.throttle, 1, None)
        return self

    def __exit__(self, *_):
        print("\n".join(self.log))
        self.stack.close()

    def tell(self, steps):
        """Take these steps, and return the differences."""
        for step in steps:
            self.log.append(step)
            getattr(self, step)()
        self.compare_sights(list(self.sights))
        got = self.lab.work / f"{self.name}-got"
        self.lab.ctl("volume", "get", self.name, "/", got)
        self.compare("the volume", files_in(self.plain), files_in(got))
        self.log += map(str, self.differences)
        return self.differences

    def random_steps(self, length):
        return self.dice.choices(list(STEPS), list(STEPS.values()), k=length)

    # --- the steps ---------------------------------------------------------------------------------

    def queue_stages(self):
        """Each stage needs most of the host, so they run one after the other."""
        jobs = [self.submit(self.stage(), "--cpu", 0.6 * self.cores) for _ in range(2)]
        self.wait_for_exit(jobs[-1])

    def queue_array(self):
        """Each task adds to what the one before it has left."""
        script = f"{LOOK}; echo {next(self.words)} >>ledger; {BALLAST}"
        self.wait_for_exit(self.submit(script, "--cpu", 0.6 * self.cores, tasks=3))

    def follow_on_other_host(self):
        self.wait_for_exit(self.submit(self.stage()))
        self.wait_for_exit(self.submit(self.stage(), host=1))

    def change_by_client(self):
        path = self.dice.choice(FILES)
        self.wait_for_exit(self.submit(f"{LOOK}; {write(path, next(self.words))}; {BALLAST}"))
        if self.dice.random() < 0.5:
            self.put(path)
        else:
            self.in_plain(f"rm {path}")
            self.compare("rm", "", self.lab.try_ctl("-qy", "volume", "rm", self.name, path).stderr)

    def cancel_and_resubmit(self):
        """The cancelled job is slow to stop, and writes after its successor has been submitted."""
        path, is_cut_off = self.dice.choice(FILES), self.dice.random() < 0.3
        last_write = write(path, next(self.words))
        old, let_go = self.submit_stubborn(last_write)
        with ExitStack() as stack:
            if is_cut_off:
                self.lab.cut(2)
                stack.callback(self.lab.heal)
            self.lab.api("POST", f"/jobs/{old}/cancel")
            self.in_plain(last_write)
            new = self.submit(f"{LOOK}; {write(path, next(self.words))}", host=1)
            wait_for(
                "its wait or its end",
                lambda: (
                    self.record(new)["ended_at_us"] or "last files" in self.lab.ctl("explain", new)
                ),
            )
        let_go()
        self.wait_for_end(new)
        self.wait_for_end(old)
        wait_for("both hosts", lambda: all(map(self.lab.is_whole, self.lab.hosts)))

    def cancel_for_a_checkpoint(self):
        """The checkpoint of a grace period is committed, also after others have written."""
        path, other = self.dice.sample(FILES, 2)
        checkpoint = write(path, next(self.words))
        job, let_go = self.submit_stubborn(checkpoint)
        self.lab.api("POST", f"/jobs/{job}/cancel")
        self.put(other)
        self.in_plain(checkpoint)
        let_go()
        self.wait_for_exit(job)

    def append_at_once(self):
        """Two jobs append to one file. The second to commit fails, and its line can be fetched."""
        word = next(self.words)
        second, let_go = self.submit_stubborn(f"echo {word} >>ledger")
        self.in_plain(f"sed -i '/^{word}$/d' ledger")
        self.wait_for_end(self.submit(f"echo {next(self.words)} >>ledger", host=1))
        let_go()
        self.wait_for_end(second)
        self.compare(f"the state of {second}", "failed", self.record(second)["state"])
        got = self.lab.work / f"{self.name}-{word}"
        self.lab.ctl("volume", "conflicts", self.name, "--get", got)
        kept = any(word in each.read_text().split() for each in got.glob("*/ledger"))
        self.compare(f"the copy of {second}", True, kept)

    def call_warm_functions(self):
        """One function changes files, and the other looks at them at once."""
        writer, reader = self.warm_functions()
        for _ in range(2):
            self.call(writer, write(self.dice.choice(FILES), next(self.words)))
            self.call(reader, LOOK)

    def map_over_files(self):
        writer, reader = self.warm_functions()
        scripts = [write(path, next(self.words)) for path in FILES]
        for script in scripts:
            self.in_plain(script)
        list(writer.map(scripts))
        self.call(reader, LOOK)

    def ask_a_server(self):
        """A program that is running, with a file open, gets a client's file without a command."""
        self.warm_functions()
        path, word = self.dice.choice(FILES), next(self.words)
        self.put("ledger")
        waits = f"for _ in $(seq 300); do grep -qs {word} {path} && break; sleep 0.1; done"
        script = f"cd /v; exec 3<ledger; echo serving; {waits}; {LOOK}"
        with hostd.Sandbox.create("sh", "-c", script, **self.mounted()) as server:
            next(server.stdout)
            self.put(path, word)
            self.compare(
                "the server's sight", self.in_plain(LOOK), sights_in("".join(server.stdout))
            )

    def append_under_a_lock(self):
        """Both jobs have begun before either appends, and neither line is lost."""
        self.compare_sights(list(self.sights))
        scripts = [f"flock lock sh -c 'echo {next(self.words)} >>ledger'" for _ in range(2)]
        for job, let_go in [self.submit_stubborn(e, "--image", "debian_slim") for e in scripts]:
            let_go()
            self.wait_for_end(job)
            self.compare(f"the state of {job}", "succeeded", self.record(job)["state"])

    def purge(self):
        """On the plain machine, the owner deletes the job's log."""
        secret = f"secret-{next(self.words)}"
        job = self.submit(f"{LOOK}; echo {secret}", host=self.dice.choice((1, 2)))
        self.compare_sights([job])
        container = self.record(job)["attempts"][0]["container_id"]
        self.lab.ctl("-y", "job", "purge", job)
        for ref, host in itertools.product((job, container), self.lab.hosts):
            self.compare(f"the log of {ref}", False, secret in host.hostctl("logs", ref).stdout)

    # --- how it is done ----------------------------------------------------------------------------

    def stage(self):
        """Return a script that looks at all files, and changes some."""
        path, other = self.dice.sample(FILES, 2)
        change = self.dice.choice(
            (
                write(path, next(self.words)),
                f"mkdir -p runs; if [ -e {path} ]; then mv {path} {other}; fi",
                f"rm -rf {self.dice.choice((path, 'runs'))}",
            )
        )
        return f"{LOOK}; {change}; echo {next(self.words)} >>ledger; {BALLAST}"

    def in_plain(self, script):
        self.log.append(f"  {script}")
        return sights_in(subprocess.check_output(["sh", "-c", script], cwd=self.plain, text=True))

    def submit(self, script, *options, host=2, tasks=1, first=""):
        """Run a script in both places. Only the job runs ``first`` before it."""
        expected = [line for _ in range(tasks) for line in self.in_plain(script)]
        places = ("--volume", f"{self.name}:/v", "--host-dir", f"{self.lab.shared}:/s")
        options += ("--array", f"1-{tasks}") * (tasks > 1)
        job = self.lab.job(host, f"cd /v; {first}{script}", *places, *options).strip()
        self.sights[job] = expected
        return job

    def submit_stubborn(self, script, *options):
        """Start a job that ignores its signal. Return it, and a function that lets it write."""
        mark = next(self.words)
        began, go = (self.lab.shared / f"{self.name}-{mark}-{each}" for each in ("began", "go"))
        first = (
            f"trap : TERM; touch /s/{began.name}; until [ -e /s/{go.name} ]; do sleep 0.1; done; "
        )
        job = self.submit(script, "--grace", "5m", *options, first=first)
        self.stack.callback(go.touch)
        wait_for("its start", began.exists)
        return job, go.touch

    def mounted(self):
        client = self.lab.host(1).client()
        volume = hostd.Volume.from_name(self.name, client=client)
        return {"volumes": {"/v": volume}, "cpu": 0.1, "client": client}

    def warm_functions(self):
        """Return a function on each host. Jobs count as done here once hostd says so."""
        self.compare_sights(list(self.sights))
        if not self.functions:
            app, options = hostd.App(self.name), self.mounted()
            client = options.pop("client")

            def shell(script):
                import subprocess

                return subprocess.check_output(["sh", "-c", script], cwd="/v", text=True)

            options |= {"serialized": True, "max_containers": 1, "scaledown_window": 1_200}
            self.functions = [app.function(name=e, **options)(shell) for e in ("one", "other")]
            app.deploy(client=client)
            self.stack.callback(self.lab.try_ctl, "-y", "app", "stop", self.name)
            for function, host in zip(self.functions, self.lab.hosts, strict=True):
                with only_open(self.lab, host):
                    function.remote("true")
        return self.dice.sample(self.functions, 2)

    def call(self, function, script):
        self.compare("a call's sight", self.in_plain(script), sights_in(function.remote(script)))

    def put(self, path, word=""):
        self.in_plain(write(path, word or next(self.words)))
        shutil.copyfile(self.plain / path, self.lab.work / "upload")
        self.lab.ctl("volume", "put", "--force", self.name, "upload", path)

    def record(self, job):
        return self.lab.api("GET", f"/jobs/{job}")

    def wait_for_exit(self, job):
        def has_exited():
            record = self.record(job)
            is_last = not record["tasks"].get("queued")
            return record["ended_at_us"] or (is_last and "processes have ended" in record["reason"])

        wait_for(f"the exit of {job}", has_exited)

    def wait_for_end(self, job):
        wait_for(f"the end of {job}", lambda: self.record(job)["ended_at_us"])

    def compare_sights(self, jobs):
        for job in jobs:
            self.wait_for_end(job)
            found = sorted(sights_in(self.lab.ctl("logs", job)))
            self.compare(f"the sight of {job}", sorted(self.sights.pop(job)), found)

    def compare(self, what, plain, found):
        if plain != found:
            self.differences.append(Difference(what, plain, found))


def write(path, word):
    return f"mkdir -p runs; echo {word} >{path}"


def sights_in(output):
    """Return the output of ``LOOK``, without the prefixes that an array's log has."""
    return [line[line.index("saw") :].strip() for line in output.splitlines() if "saw" in line]


def files_in(top):
    paths = (each for each in top.rglob("*") if each.is_file() and each.name != "ballast")
    return {str(each.relative_to(top)): each.read_text() for each in paths}
