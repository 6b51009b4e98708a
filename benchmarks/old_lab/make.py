"""Makes the data directory of a lab after years of use.

    python -m benchmarks.old_lab.make DIRECTORY [--jobs 1000000]

Twenty people have submitted a thousand jobs a day. For each thousand jobs the lab has one deployed
app, one image and one volume, a hundred spawned calls and ten sandboxes. A real daemon runs a few
of each kind, and makes all images and volumes. The other jobs, apps, calls and sandboxes are copies
of those rows, so they share their files and logs.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import sqlite3
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection
from itertools import islice
from pathlib import Path
from typing import Any

from benchmarks.measure import daemon
from tests.cluster.lab import give_base_image, wait_for
from tests.daemon_process import DaemonProcess, free_port
from tests.support.copied_rows import Copy, Original

JOBS_A_DAY = 1_000
DAY_US = 86_400 * 10**6
PEOPLE = ("ada", "bob", *(f"person{number}" for number in range(18)))
SAMPLES = "samples.json"
"""This file of the directory has the people's tokens, and the id of one thing of each kind."""
WRITTEN_FILE = "model.bin"
"""This file of the directory has the content that most jobs have written."""
ROWS = "1\n"
KINDS_OF_JOBS = ("trained",) * 15 + ("plain",) * 2 + ("failed", "cancelled", "array")
TRAIN = """
echo step,loss > metrics.csv
for step in 1 2 3 4 5; do echo "$step,0.$((9 - step))" >> metrics.csv; echo "step $step"; done
cat /data/rows.txt > model.bin
"""
APP = """
import hostd

app = hostd.App("service")

@app.function()
def work(value=0):
    return value + 1
"""


class Person:
    """Somebody who uses the lab with a token."""

    def __init__(self, host: DaemonProcess, token: str) -> None:
        self.host = host
        url = f"http://{host.settings['api.listen']}"
        self.environ = {"HOSTD_SOCKET": "", "HOSTD_URL": url, "HOSTD_TOKEN": token}

    def run(self, *words: str, **options: Any) -> str:
        """Run hostctl, and return its output."""
        done = self.host.hostctl(*words, env=self.environ, **options)
        assert done.returncode == 0, (words, done.stderr)
        return done.stdout.strip()

    def ask(self, method: str, path: str, body: object = None) -> tuple[int, bytes]:
        """Send a request to the API, and return the status and the body of its answer."""
        headers = {"Authorization": f"Bearer {self.environ['HOSTD_TOKEN']}"}
        content = None if body is None else json.dumps(body)
        with closing(HTTPConnection(self.host.settings["api.listen"], timeout=900)) as connection:
            connection.request(method, f"/api/v1{path}", content, headers)
            answer = connection.getresponse()
            return answer.status, answer.read()

    def post(self, path: str, body: object) -> bytes:
        """Send a change that must succeed."""
        status, content = self.ask("POST", path, body)
        assert status < 300, (path, content)
        return content


def listening() -> dict[str, str]:
    """Return the settings of a daemon that people can reach with their tokens."""
    return {"api.listen": f"127.0.0.1:{free_port()}"}


def _run_samples(host: DaemonProcess, folder: Path) -> dict[str, Any]:
    request = host.client().request
    tokens = {}
    for name in PEOPLE:
        request("POST", "/api/v1/users", {"name": name})
        tokens[name] = request("POST", "/api/v1/tokens", {"user": name})["token"]
    request("POST", "/api/v1/users", {"name": "admin", "role": "admin"})
    tokens["admin"] = request("POST", "/api/v1/tokens", {"user": "admin"})["token"]
    ada = Person(host, tokens["ada"])
    for name, text in {"train.sh": TRAIN, "service.py": APP, "rows.txt": ROWS}.items():
        (folder / name).write_text(text)
    ada.run("volume", "create", "data")
    ada.run("volume", "put", "data", str(folder / "rows.txt"), "/rows.txt")

    def submit(*words: str) -> str:
        return ada.run("-q", "submit", "--cpu", "0.1", *words, cwd=folder)

    jobs = {
        "trained": submit("--name", "trained", "--volume", "data:/data", "train.sh"),
        "plain": submit("--name", "plain", "--no-files", "echo", "hello"),
        "failed": submit("--name", "failed", "--no-files", "false"),
        "cancelled": submit("--name", "cancelled", "--no-files", "--hold", "true"),
        "array": submit("--name", "array", "--no-files", "--array", "0-2", "echo", "hello"),
    }
    ada.run("job", "cancel", jobs["cancelled"])
    app = json.loads(ada.run("deploy", str(folder / "service.py"), "--json"))["app"]
    call = request("POST", "/api/v1/call/main/ada%2Fservice/work", {"args": [1], "wait_s": 0})["id"]
    image = request("GET", f"/api/v1/jobs/{jobs['plain']}")["image_id"]
    sandbox = request("POST", "/api/v1/sandboxes", {"image_id": image, "args": ["true"]})["id"]
    request("GET", f"/api/v1/sandboxes/{sandbox}?wait_s=50", timeout=60)
    request("GET", f"/api/v1/calls/{call}/result?wait_s=50", timeout=60)
    wait_for("the jobs have ended", lambda: not request("GET", "/api/v1/jobs")["items"])
    ada.run("origin", str(folder / "rows.txt"))  # The question brings the index up to date.
    volume = request("GET", "/api/v1/objects?kind=volume")["items"][0]["id"]
    ids = {"app": app["id"], "function": app["functions"][0]["id"], "call": call}
    ids |= {"image": image, "sandbox": sandbox, "volume": volume}
    return {"tokens": tokens, "jobs": jobs, **ids}


def _add_images_and_volumes(host: DaemonProcess, samples: dict[str, Any], count: int) -> None:
    def add(number: int) -> None:
        person = Person(host, samples["tokens"][PEOPLE[number % len(PEOPLE)]])
        variable = {"op": "env", "variables": {"NUMBER": str(number)}}
        steps = [{"op": "from", "image": samples["image"]}, variable]
        person.post("/builds", {"recipe": {"steps": steps}})
        wanted = {"kind": "volume", "name": f"data-{number}", "create": "new"}
        volume = json.loads(person.post("/objects", wanted))["id"]
        files = [{"path": f"/part-{number}", "kind": "dir", "mode": 0o755}]
        person.post(f"/volumes/{volume}/upload", {"files": files})

    with ThreadPoolExecutor(4) as threads:
        list(threads.map(add, range(count)))


def _copies(count: int, span_us: int, name: str, names: int) -> Iterator[Copy]:
    """Yield copies at even times until an hour ago, with several of each name."""
    first_us = time.time_ns() // 1_000 - span_us - DAY_US // 24
    for number in range(count):
        at_us = first_us + span_us * number // count
        owner = PEOPLE[number // 7 % len(PEOPLE)]
        yield Copy(at_us, f"{name}-{number * names // count}", owner)


def _add_history(state: Path, samples: dict[str, Any], jobs: int) -> None:
    span_us = jobs * DAY_US // JOBS_A_DAY
    with closing(sqlite3.connect(state)) as db:
        db.executescript("PRAGMA synchronous = OFF; PRAGMA cache_size = -500000")
        db.execute("UPDATE jobs SET number = number + ?", (jobs + 100,))
        db.execute("UPDATE sqlite_sequence SET seq = seq + ? WHERE name = 'jobs'", (jobs + 100,))
        originals = {kind: Original(db, ident) for kind, ident in samples["jobs"].items()}
        numbered = enumerate(_copies(jobs, span_us, "train", max(jobs // 50, 1)), 1)
        while batch := list(islice(numbered, 20 * JOBS_A_DAY)):
            by_kind: dict[str, list[Copy]] = {}
            for number, copy in batch:
                kind = KINDS_OF_JOBS[number % len(KINDS_OF_JOBS)]
                by_kind.setdefault(kind, []).append(copy._replace(number=number))
            for kind, copies in by_kind.items():
                originals[kind].copy(copies)
            db.commit()
        for kind, count in {
            "app": jobs // 1_000,
            "call": jobs // 10,
            "sandbox": jobs // 100,
        }.items():
            Original(db, samples[kind]).copy(list(_copies(count, span_us, kind, count)))
        db.commit()


def _index_copies(data_dir: Path, samples: dict[str, Any]) -> None:
    """Enter the copied jobs into the index of written files, as the leader would have over time."""
    with closing(sqlite3.connect(data_dir / "origins.db")) as db:
        db.execute("ATTACH ? AS state", (str(data_dir / "state.db"),))
        db.executescript(f"""
            PRAGMA synchronous = OFF; PRAGMA cache_size = -500000;
            CREATE TEMP TABLE written AS SELECT path, digest, size_bytes FROM files
                JOIN sources ON id = source WHERE job_id = '{samples["jobs"]["trained"]}';
            INSERT OR IGNORE INTO sources SELECT NULL, job_id, position, 0, '', 0, files
                FROM job_tasks WHERE files != '';
            INSERT OR IGNORE INTO files SELECT sources.id, written.*, owner, number, 0
                FROM sources CROSS JOIN jobs ON jobs.id = job_id CROSS JOIN written;
        """)


def make(data_dir: Path, jobs: int) -> dict[str, Any]:
    """Fill an empty directory, and return the content of its file ``SAMPLES``."""
    data_dir.mkdir(parents=True, exist_ok=True)
    asyncio.run(give_base_image(data_dir))
    with daemon(data_dir, **listening()) as host, tempfile.TemporaryDirectory() as folder:
        samples = _run_samples(host, Path(folder))
        _add_images_and_volumes(host, samples, jobs // 1_000)
    _add_history(data_dir / "state.db", samples, jobs)
    _index_copies(data_dir, samples)
    (data_dir / WRITTEN_FILE).write_text(ROWS)
    (data_dir / SAMPLES).write_text(json.dumps(samples))
    return samples


def main() -> None:
    """Make the directory that the command line names."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("directory", type=Path)
    parser.add_argument("--jobs", type=int, default=1_000_000)
    options = parser.parse_args()
    make(options.directory.resolve(), options.jobs)


if __name__ == "__main__":
    main()
