"""What ``examples/warehouse`` needs around it: a lab, PostgreSQL, and a plain machine to compare with."""

from __future__ import annotations

import json
import select
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path

from hostd.installation import conda
from hostd.shared.default_image import DEBIAN_PYTHON
from tests.cluster.lab import wait_for
from tests.daemon_process import ROOT, DaemonProcess, free_port, shared_data_dir
from tests.kept import kept
from tests.support.pythons import python_of_default_image
from tests.support.small_lab import SmallLab

EXAMPLE = ROOT / "examples/warehouse"
NO_TELEMETRY = {"DO_NOT_TRACK": "1"}
AS_NOBODY = ("unshare", "--map-user=65534", "--map-group=65534")
"""PostgreSQL refuses to run as root. In a user namespace, it can still read root's files."""

SERVERS = 254
"""The number of the lab's address that belongs to the machine outside, where PostgreSQL runs."""

_PIPES = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
_BUILD_IMAGE = "import pipeline; pipeline.image.build()"
_RUN_NIGHTS = """
import datetime, os, sys
import pipeline

answers = open(os.dup(1), "w")
os.dup2(2, 1)
for due in sys.stdin:
    before = sum(os.times()[:4])
    pipeline.nightly.local(datetime.datetime.fromisoformat(due.strip()))
    print(sum(os.times()[:4]) - before, file=answers, flush=True)
"""
_READ_TABLES = """
import json, sys, duckdb

folder = sys.argv[1]
with duckdb.connect(f"{folder}/warehouse.duckdb", read_only=True) as duck:
    orders = f"SELECT parse_path(filename)[-2], * FROM '{folder}/orders/*/*.parquet'"
    queries = {"daily_sales": "FROM daily_sales", "orders": orders}
    tables = {name: duck.sql(f"{query} ORDER BY ALL").fetchall() for name, query in queries.items()}
print(json.dumps({name: [list(map(str, row)) for row in rows] for name, rows in tables.items()}))
"""


def _next_line(process: subprocess.Popen[str]) -> str:
    """Return the one line with which a process answers. One that stays silent is killed."""
    if not select.select([process.stdout], [], [], 600)[0]:
        process.kill()
    return process.stdout.readline()


def _postgres_programs() -> Path:
    """Return the directory with the programs of conda-forge's PostgreSQL."""
    return conda.tool("postgresql=18") / "bin"


@dataclass
class Shop:
    """The example's database. Its role ``reader`` signs in over TCP, with a password."""

    address: str
    port: int
    socket_dir: Path
    password: str = ""

    @property
    def variables(self) -> dict[str, str]:
        """The variables of the example's secret."""
        place = {"PGHOST": self.address, "PGPORT": str(self.port), "PGDATABASE": "shop"}
        return {**place, "PGUSER": "reader", "PGPASSWORD": self.password}

    @property
    def as_superuser(self) -> list[str]:
        """The options with which PostgreSQL's programs connect through the server's socket."""
        return ["-h", str(self.socket_dir), "-p", str(self.port), "-U", "postgres"]

    def psql(self, database: str = "shop") -> list[str]:
        """Return the command that reads SQL from its input, and runs it as the superuser."""
        program = str(_postgres_programs() / "psql")
        return [program, "-XqAt", "-v", "ON_ERROR_STOP=1", *self.as_superuser, database]

    def sql(self, text: str, database: str = "shop") -> list[list[str]]:
        """Run statements as the superuser, and return the rows that they print."""
        printed = subprocess.check_output(self.psql(database), input=text, text=True, timeout=120)
        return [line.split("|") for line in printed.splitlines()]

    def set_password(self, password: str) -> None:
        self.sql(f"ALTER ROLE reader PASSWORD '{password}'")
        self.password = password

    @contextmanager
    def hanging(self) -> Iterator[None]:
        """Lock the orders, as a forgotten migration does, so that every query of them waits."""
        with subprocess.Popen(self.psql(), text=True, **_PIPES) as session:
            print("BEGIN; LOCK orders; SELECT 'locked';", file=session.stdin, flush=True)
            assert _next_line(session) == "locked\n"
            yield

    def waiting_queries(self) -> int:
        return int(self.sql("SELECT count(*) FROM pg_locks WHERE NOT granted")[0][0])


@contextmanager
def shop(address: str, prefix: Sequence[str], now: datetime) -> Iterator[Shop]:
    """Run PostgreSQL with the orders of the example's ``shop.sql``, as they are at ``now``.

    ``prefix`` enters the network namespace that has the address.
    """
    programs = _postgres_programs()
    with tempfile.TemporaryDirectory(prefix="shop-") as top:
        data, made = Path(top, "data"), Shop(address, free_port(), Path(top))
        initdb = [programs / "initdb", "--no-sync", "--no-locale", "-E", "UTF8", "-A", "trust"]
        subprocess.run(
            [*AS_NOBODY, *initdb, "-U", "postgres", data],
            stdout=subprocess.DEVNULL,
            check=True,
            timeout=300,
        )
        (data / "pg_hba.conf").write_text("local all all trust\nhost all all all scram-sha-256\n")
        options = ("-D", data, "-h", address, "-p", str(made.port), "-k", top, "-F")
        options += ("-c", "log_min_messages=fatal")
        command = [*prefix, *AS_NOBODY, programs / "postgres", *options]
        with subprocess.Popen(command) as server:
            try:
                is_ready = [programs / "pg_isready", "-q", *made.as_superuser]
                wait_for("PostgreSQL answers", lambda: subprocess.call(is_ready, timeout=60) == 0)
                made.sql("CREATE DATABASE shop", "postgres")
                made.sql(
                    (EXAMPLE / "shop.sql").read_text().replace("now()", f"'{now}'::timestamptz")
                )
                made.set_password("the-first-password")
                yield made
            finally:
                server.send_signal(signal.SIGINT)
                server.wait(60)


def lab_with_image(count: int, *, clocks: bool = False) -> SmallLab:
    """Return a lab, not yet started, whose first host has built the example's image.

    A lab's hosts reach no package index. So a daemon builds the image beforehand, in the data
    directory that keeps images between runs.
    """
    with DaemonProcess(shared_data_dir()) as builder:
        command = [sys.executable, "-B", "-c", _BUILD_IMAGE]
        subprocess.run(command, cwd=EXAMPLE, env=builder.environ, check=True, timeout=1_800)
    shared_data_dir.cache_clear()  # The lab gets the images, and a state of its own.
    lab = SmallLab(count, clocks=clocks)
    lab.host(1).data_dir = shared_data_dir()
    return lab


def _plain_environment() -> Path:
    """Return a virtual environment with the example's packages.

    It has the same build of Python as the default image if this machine has that too.
    """
    python = shutil.which(f"python{DEBIAN_PYTHON}", path="/usr/bin") or python_of_default_image()
    requirements = EXAMPLE / "requirements.txt"

    def make(top: Path) -> None:
        subprocess.run([python, "-m", "venv", "--without-pip", top], check=True, timeout=60)
        pip = [python_of_default_image(), "-m", "pip", "--python", top / "bin/python", "install"]
        subprocess.run([*pip, "-q", "-r", requirements, "cloudpickle"], check=True, timeout=1_800)

    return kept("warehouse", (python, requirements.read_text()), make)


class PlainMachine:
    """Runs the example in a process of this machine, with a directory in place of its volume."""

    def __init__(self, source: Shop, folder: Path, prefix: Sequence[str] = ()) -> None:
        self._source, self._prefix, self._programs = source, prefix, _plain_environment() / "bin"
        self.folder = folder

    @contextmanager
    def running(self, code: Path = EXAMPLE) -> Iterator[Callable[[datetime], float]]:
        """Yield a function that runs one night in a lasting process, and returns its processor time."""
        variables = {
            **self._source.variables,
            **NO_TELEMETRY,
            "PYTHONPATH": f"{code}:{ROOT}",
            "HOSTD_LOCAL": "1",
            "WAREHOUSE_DIR": str(self.folder),
        }
        command = [*self._prefix, self._programs / "python", "-B", "-c", _RUN_NIGHTS]
        with (
            tempfile.TemporaryFile("w+") as log,
            subprocess.Popen(command, env=variables, stderr=log, text=True, **_PIPES) as process,
        ):

            def run_night(due: datetime) -> float:
                print(due.isoformat(), file=process.stdin, flush=True)
                if not (answer := _next_line(process)):
                    log.seek(0)
                    raise AssertionError(f"the night of {due} has failed:\n{log.read()[-5_000:]}")
                return float(answer)

            yield run_night

    def tables_in(self, folder: Path) -> dict[str, list[list[str]]]:
        """Return the sorted rows of ``daily_sales`` and of all Parquet files, as text."""
        command = [self._programs / "python", "-c", _READ_TABLES, folder]
        return json.loads(subprocess.check_output(command, timeout=300))
