"""A pool's credentials reach each member, however late, and no other host."""

import shutil
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.cluster.guests import holders_of
from tests.cluster.lab import wait_for
from tests.daemon_process import CACHE, DaemonProcess, free_port
from tests.fakes.clouds import fake_cloud

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long]


@pytest.fixture
def hosts():
    CACHE.mkdir(parents=True, exist_ok=True)
    directory = Path(tempfile.mkdtemp(prefix="credentials-", dir=CACHE))
    addresses = [f"127.0.0.1:{free_port()}" for _ in range(4)]
    made = [
        DaemonProcess(directory / str(number), **{"peer.listen": each, "peer.advertise": each})
        for number, each in enumerate(addresses)
    ]
    with ThreadPoolExecutor(len(made)) as pool:
        try:
            list(pool.map(DaemonProcess.start, made))
            yield made
        finally:
            list(pool.map(DaemonProcess.__exit__, (each for each in made if each.process)))
            shutil.rmtree(directory, ignore_errors=True)


def ask(host, method, path, body=None):
    return host.client().request(method, f"/api/v1{path}", body, timeout=60)


def join(host, first, role):
    count = len(ask(first, "GET", "/hosts")["items"])
    token = ask(first, "POST", "/host-tokens", {"role": role})["token"]
    ask(host, "POST", "/join", {"address": first.settings["peer.listen"], "token": token})

    def is_there():
        seen = ask(host, "GET", "/hosts")["items"]
        return len(seen) > count and all(each["is_connected"] for each in seen)

    wait_for(f"the new {role}", is_there)


def test_members_that_come_later_or_were_away_get_them_and_a_worker_does_not(hosts, tmp_path):
    first, second, late, worker = hosts
    with fake_cloud("gcp") as cloud:
        words, variables = cloud.add_arguments(tmp_path)

        def hostctl(host, *words):
            done = host.hostctl("cloud", *words, env=variables)
            assert done.returncode == 0, done.stderr
            return done.stdout

        def has_them(host):
            name = ask(first, "GET", "/cloud/pools/p")["pool"]["credentials"]
            return (host.data_dir / "cloud-credentials" / name).exists()

        join(second, first, "member")
        join(worker, first, "worker")
        hostctl(worker, "add", "p", *words, "--max", "1", "--budget-day", "5")
        assert has_them(first)
        assert has_them(second)

        second.stop()
        assert "fetches them when it is back" in hostctl(first, "set", "p", "--credentials")
        assert not has_them(second)
        second.start()
        wait_for("the member that was away has them", lambda: has_them(second))
        join(late, first, "member")
        wait_for("the new member has them", lambda: has_them(late))

        secret = cloud.credentials.private_key.split("\n")[3].encode()
        assert holders_of([secret], worker.data_dir, worker.run_dir) == set()
        for host in (first, second, late):
            found = holders_of([secret], host.data_dir)
            assert {(path.parent.name, path.stat().st_mode & 0o777) for _, path in found} == {
                ("cloud-credentials", 0o600)
            }

        # A leader that has lost its file gets it from the others when it needs it.
        shutil.rmtree(first.data_dir / "cloud-credentials")
        assert "the key opens project" in hostctl(first, "check", "p")
