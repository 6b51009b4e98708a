"""A lab whose hosts each have an installation of their own, and the bundles that upgrade it."""

import asyncio
import contextlib
import os
import signal
import sqlite3
import subprocess
from concurrent.futures import ThreadPoolExecutor

from hostd import __version__
from hostd.store import SCHEMA_VERSION
from tests.bundle import bundle_of
from tests.cluster.lab import Lab, give_base_image, installed, make_environment, wait_for
from tests.daemon_process import ROOT
from tests.releases import unpack_release

LATER = "9.9.9"
GUEST = "hg-" + "a" * 26
ADMIT_GUEST = """
import asyncio, sys
from pathlib import Path
from tests.cluster.guests import Guest, _admit
leader, guest_id, guest, address = sys.argv[1:]
asyncio.run(_admit(Path(leader), [Guest(guest_id, "guest", Path(guest), address)]))
"""


def bundle_of_later_schema(statement="CREATE TABLE later AS SELECT count(*) AS jobs FROM jobs"):
    """Return this checkout as a release whose next migration step runs an SQL statement."""
    later = SCHEMA_VERSION + 1
    return bundle_of(
        LATER,
        {
            "store/schema.py": (f"SCHEMA_VERSION = {SCHEMA_VERSION}", f"SCHEMA_VERSION = {later}"),
            "migrations/state/__init__.py": (
                f"schema_{SCHEMA_VERSION}.migrate,\n",
                f"schema_{SCHEMA_VERSION}.migrate,\n{later}: lambda db: db.execute({statement!r}),\n",
            ),
        },
    )


def upgrade_of(origin, tmp_path):
    """Return the source of a release, and the version, the wheel and the schema that follow it."""
    if origin == __version__:
        return ROOT, LATER, bundle_of_later_schema(), SCHEMA_VERSION + 1
    return unpack_release(origin, tmp_path), __version__, bundle_of(__version__), SCHEMA_VERSION


class UpgradingLab(Lab):
    """Its hosts run ``version``, whose files are in ``source``. The last one may be a guest."""

    def __init__(self, count, version, source=ROOT, *, has_guest=False, **options):
        super().__init__(count + has_guest, **options)
        self.version, self.source = version, source
        self._clients = []
        self.members = self.hosts[:count]
        self.guest = self.hosts[-1] if has_guest else None
        for host in self.hosts:
            host.program = installed(self.prefix_of(host), version=version, source=source)
            # The installations take minutes on a busy machine, in which a host may be switched off.
            host.settings["runtime.patience_min_s"] = 1_800
            host.is_forked = False
        if self.guest is not None:
            settings = self.guest.settings
            self.guest.settings = {k: v for k, v in settings.items() if not k.startswith("store.")}

    def prefix_of(self, host):
        return host.data_dir.with_name(f"opt-{host.data_dir.name}")

    def __enter__(self):
        try:
            self._connect()
            if self.etcd is not None:
                self.etcd.start()
            first = self.hosts[0]
            asyncio.run(give_base_image(first.data_dir, self.source))
            if self.guest is not None:
                address = f"{self.address(len(self.hosts))}:7901"
                self.python(ADMIT_GUEST, first.data_dir, GUEST, self.guest.data_dir, address)
            with ThreadPoolExecutor(2) as pool:
                list(pool.map(lambda host: host.start(), {first, self.guest or first}))
                list(pool.map(self._join, self.members[1:]))
            self.wait_whole(self.version)
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *details):
        for client in self._clients:
            with client:
                client.kill()
        return super().__exit__(*details)

    def _join(self, host):
        token = self.api("POST", "/host-tokens", {})["token"]
        self.hostd(host, "join", self.address(1), token, installed=True)
        host.start()

    def python(self, program, *arguments, host=None):
        """Return what a program prints that uses the SDK of the lab's first release."""
        return self._run_to_end(self._command(host, "-c", program, *arguments))

    def ctl(self, *words, host=None):
        """Return what hostctl of the lab's first release prints."""
        return self._run_to_end(self.begin_ctl(*words, host=host))

    def begin_ctl(self, *words, host=None):
        return self._command(host, "-m", "hostd.cli", "-y", *words)

    def _command(self, host, *arguments):
        host = host or self.hosts[0]
        python = self.prefix_of(host) / f"versions/{self.version}/bin/python"
        process = subprocess.Popen(
            [python, *map(str, arguments)],
            env={**host.environ, "PYTHONPATH": str(self.source)},
            cwd=self.source,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )
        self._clients.append(process)
        return process

    def _run_to_end(self, process):
        status, output, errors = ended(process)
        assert status == 0, errors
        return output

    def api(self, method, path, body=None, *, host=None):
        client = (host or self.hosts[0]).client()
        client.accepts_older_lab = True
        return client.request(method, f"/api/v1{path}", body, timeout=30)

    def id_of(self, host):
        return (host.data_dir / "host-id").read_text().strip()

    def versions(self, host=None):
        """Return what ``upgrade status`` says that each host runs, in the order of the hosts."""
        listed = self.api("GET", "/upgrade", host=host)["items"]
        versions = {each["id"]: each["version"] for each in listed}
        return [versions.get(self.id_of(each)) for each in self.hosts]

    def wait_whole(self, version):
        """Wait until all hosts run a version and report, and every member has its vote."""

        def is_whole():
            listed = self.api("GET", "/hosts")["items"]
            voters = [each["vote"] for each in listed].count("voter")
            there = [e["version"] for e in listed if e["is_connected"] and e["usage"]]
            has_voters = len(self.members) < 3 or voters == len(self.members)
            return has_voters and there == [version] * len(self.hosts)

        wait_for(f"all hosts run {version}", is_whole, deadline_s=600)

    def wait_running(self, job):
        wait_for("its start", lambda: self.api("GET", f"/jobs/{job}")["state"] == "running")

    def offer(self, version, wheel):
        """Return the file of a bundle. Its libraries are there already, as no host has a network."""
        for host in self.hosts:
            if not (self.prefix_of(host) / "versions" / version).exists():
                make_environment(self.prefix_of(host), version)
        path = self.programs.with_name(f"hostd-{version}-py3-none-any.whl")
        path.write_bytes(wheel)
        return path

    def install_beside(self, host, wheel):
        """Run the installer on one host, as far as it goes before it restarts the service."""
        places = ("--prefix", self.prefix_of(host), "--data-dir", host.data_dir, "--source", wheel)
        command = ["sh", ROOT / "install.sh", "--beside", "--yes", "--quiet", *places]
        subprocess.run([*host.netns, *command], check=True, timeout=600)

    def restart_as(self, host, version):
        """Choose an installed version on one host, and restart its daemon."""
        current = self.prefix_of(host) / "current"
        current.unlink()
        current.symlink_to(f"versions/{version}")
        host.process.send_signal(signal.SIGHUP)

    def wait_for_equal_replicas(self):
        def are_equal():
            first, *others = (tables_of(host.data_dir / "state.db") for host in self.members)
            return all(each == first for each in others)

        wait_for("the replicas are equal", are_equal)


def ended(process, timeout_s=900):
    """Return the exit status, the output and the errors of a process, which is gone afterwards."""
    with process:
        try:
            output, errors = process.communicate(timeout=timeout_s)
        finally:
            process.kill()
    return process.returncode, output, errors


def tables_of(path):
    """Return all that replicas of the state must have in common, as of one moment."""
    with contextlib.closing(sqlite3.connect(f"file:{os.fspath(path)}?mode=ro", uri=True)) as db:
        db.execute("BEGIN")
        names = db.execute("SELECT name FROM sqlite_master WHERE type = 'table'").fetchall()
        tables = {
            name: sorted(db.execute(f"SELECT * FROM {name}").fetchall(), key=repr)
            for (name,) in names
            if name not in ("log", "meta")
        }
        tables["meta"] = db.execute(
            "SELECT applied, chain, migrated_at, switch FROM meta"
        ).fetchall()
        tables["schema"] = db.execute("PRAGMA user_version").fetchone()[0]
        return tables
