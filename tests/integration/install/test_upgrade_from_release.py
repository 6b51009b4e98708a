"""Hosts that a release has installed with its own install.sh change to the bundle."""

import asyncio
import json
import re
import shutil
import subprocess
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import pytest

from hostd import __version__
from tests.bundle import URL, bundle_of, served
from tests.cluster.lab import give_base_image
from tests.kept import kept
from tests.machine import GONE, Machine, connect
from tests.releases import COMMITS, LAST, unpack_release

pytestmark = [pytest.mark.root, pytest.mark.slow, pytest.mark.long]

FIRST = next(iter(COMMITS))
WAITS = "trap 'exit 5' USR1; echo waiting; while sleep 0.1; do :; done; : marker"
PIPED_INSTALLER = f"curl -fsS {URL}/install.sh | sh -s -- --yes"
INSTALLED = "/opt/hostd /etc/hostd /etc/systemd/system/hostd.service /usr/local/bin/host* /srv"


def install_release(version, directory):
    """Keep what the release's installer writes, and a data directory that the release has filled."""
    with Machine(Path("/"), has_network=True) as machine:
        source = unpack_release(version, machine.top / "root/srv/release")
        if version != FIRST:  # That release makes a base image of its own below.
            asyncio.run(give_base_image(directory / "data", source))
            subprocess.run(["cp", "-aT", directory / "data", machine.top / "data"], check=True)
            shutil.rmtree(directory / "data")
        machine.run("sh /srv/release/install.sh --yes --no-start")
        machine.run(
            "export HOSTD_SOCKET=/run/first/hostd.sock\n"
            "cd /  # In this checkout, the release would start our modules with python -m.\n"
            "hostd agent --run-dir /run/first --api-listen '' --web-listen ''"
            " --runtime-subnet 10.251.0.0/24 >/run/first.log 2>&1 &"
            " trap 'tail -n 20 /run/first.log >&2; kill $!; wait' EXIT\n"
            "timeout 120 sh -c 'until hostctl -q status 2>/dev/null; do sleep 0.2; done'\n"
            "hostctl run /srv/release/examples/hello.py\n"
            "hostctl volume create kept; hostctl volume put kept /srv/release/README.md"
        )
        machine.run("cp -a /var/lib/hostd /srv/first")
        with (directory / "files.tar").open("wb") as file:
            subprocess.run(machine.command(f"tar -cP {INSTALLED}"), stdout=file, check=True)


@contextmanager
def released(version):
    """A machine without a network on which the release is installed, and has not started."""
    files = kept(f"installed-{COMMITS[version]}", INSTALLED, partial(install_release, version))
    with Machine(Path("/")) as machine, (files / "files.tar").open("rb") as file:
        unpack = machine.command("tar -xP; groupadd --system hostd; systemctl daemon-reload")
        subprocess.run(unpack, stdin=file, check=True)
        yield machine


def versions(machine):
    hosts = json.loads(machine.run("hostctl host list -o json").stdout)["items"]
    return sorted(each["version"] for each in hosts)


def start_job(machine, *, host):
    job = machine.run(f'hostctl submit -o id --no-files --host {host} -- sh -c "{WAITS}"')
    logs = f"until hostctl logs {job.stdout.strip()} | grep -q waiting; do sleep 0.2; done"
    machine.run(f"timeout 120 sh -c '{logs}'")
    return job.stdout.strip()


def pid_of_job(machine):
    return machine.run("pgrep -of '^sh -c .*: marke[r]'").stdout.strip()


@contextmanager
def lab_of(version):
    """Yield two hosts that run a release. The first one has its data."""
    with released(version) as first, released(version) as second:
        connect([first, second])
        first.run("echo 'Defaults secure_path = /sbin:/bin:/usr/sbin:/usr/bin' >/etc/sudoers")
        second.run("echo 'Defaults secure_path=\"/usr/local/bin:/usr/bin\"' >/etc/sudoers")
        first.run("cp -a /srv/first/. /var/lib/hostd; systemctl enable --now hostd")
        token = first.run("hostctl host token").stdout
        address, secret = re.search(r"--join (\S+) --token (\S+)", token).groups()
        second.run(f"hostd join {address} {secret}; systemctl enable --now hostd")
        wait_for_data(second)
        assert versions(first) == [version, version]
        yield first, second


def wait_for_data(machine):
    machine.run("timeout 120 sh -c 'until hostctl volume ls kept; do sleep 0.2; done'")


def assert_installed_and_whole(first, second):
    assert versions(first) == [__version__, __version__]
    for machine in (first, second):
        machine.run("test -f /opt/hostd/current/share/hostd/bundle.sha256")
        after = machine.run("systemctl show -P After hostd").stdout.split()
        assert {"remote-fs.target", "nvidia-fabricmanager.service"} <= set(after)
        machine.run("grep -q /var/lib/hostd /etc/hostd/data-mount.json")
        machine.run("hostctl volume get kept README.md - | cmp - /srv/release/README.md")
    assert "one: 49" in second.run("hostctl run /srv/release/examples/hello.py").stdout
    first.run("/usr/bin/hostctl status")
    second.run("test ! -L /usr/bin/hostctl")
    assert "[y/N]" in first.run("cat /opt/hostd/install.sh").stdout


@pytest.mark.parametrize("way", ["from the newest host", "from a file"])
def test_a_lab_of_the_last_release_changes_to_the_bundle_under_a_job(bundle, way):
    with lab_of(LAST) as (first, second):
        leader = json.loads(first.run("hostctl status -o json").stdout)["host_id"]
        job = start_job(first, host=leader)
        pid = pid_of_job(first)

        with served(bundle.parent, second):
            if way == "from a file":
                second.run(f"hostctl upgrade apply {URL}/{bundle.name}")
            else:
                second.run(PIPED_INSTALLER)
                second.run("hostctl upgrade apply")

        assert pid_of_job(first) == pid
        first.run(f"kill -USR1 {pid}")
        assert first.run(f"hostctl attach {job}", check=False).returncode == 5
        assert_installed_and_whole(first, second)


def test_a_lab_of_the_first_release_changes_once_its_daemons_have_stopped(bundle):
    with lab_of(FIRST) as (first, second):
        with served(bundle.parent, first):
            refused = first.run(PIPED_INSTALLER, check=False)
        assert refused.returncode != 0
        assert "stop hostd on all hosts" in refused.stderr
        assert versions(first) == [FIRST, FIRST]

        for machine in (first, second):
            machine.run("systemctl stop hostd")
        for machine in (first, second):
            with served(bundle.parent, machine):
                machine.run(PIPED_INSTALLER)
        for machine in (first, second):
            wait_for_data(machine)
        assert_installed_and_whole(first, second)

        # A wheel runs on the bundle's Python, with no package index.
        (first.top / "root/srv/next.whl").write_bytes(bundle_of("9.9.9"))
        first.run("rm -r /etc/systemd/system/hostd.service.d; systemctl daemon-reload")
        first.run("hostctl upgrade apply /srv/next.whl")
        assert "remote-fs.target" in first.run("systemctl show -P After hostd").stdout
        assert versions(first) == ["9.9.9", "9.9.9"]

        first.run("/opt/hostd/uninstall.sh --yes" + GONE)
