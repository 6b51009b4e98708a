"""The bundle on Debian 11 without Python, a compiler, nft or a network: from curl to a job."""

import json
import os
import re
import shlex
import subprocess
import zipfile

import pexpect
import pytest

from hostd.cli.workspaces.ssh import OPTIONS
from hostd.installation import locks
from hostd.runtime.oci.bundle import DEFAULT_PATH
from scripts.bundle import release_files
from scripts.bundle.runtime import PARTS, SITE_PACKAGES
from tests.bundle import URL, served
from tests.daemon_process import ROOT
from tests.machine import GONE, Machine, bare_debian_11, connect

# On a fresh machine, the first test also builds the bundle and a root of Debian 11.
pytestmark = [pytest.mark.root, pytest.mark.slow, pytest.mark.timeout(1_800)]

INSTALL = f"curl -fsS {URL}/install.sh | sh -s -- --yes"
HELLO = "cd examples; hostctl run hello.py"
SECURE_PATH = "/sbin:/bin:/usr/sbin:/usr/bin"
SUDOERS_OF_ROCKY = f"Defaults    secure_path = {SECURE_PATH}"


@pytest.fixture(scope="module")
def host(bundle):
    with Machine(bare_debian_11()) as machine:
        found = machine.run("for p in python3 cc nft ip runc; do command -v $p || true; done")
        assert found.stdout == ""
        machine.run(f"echo '{SUDOERS_OF_ROCKY}' >/etc/sudoers")
        machine.run("mkdir -p /etc/needrestart/conf.d")
        with served(bundle.parent, machine):
            done = machine.run(INSTALL)
        assert "warning" not in done.stderr
        yield machine


def test_first_command_of_the_manuals_works_without_a_checkout_under_rockys_sudo(host):
    texts = ((ROOT / name).read_text() for name in ("README.md", "docs/admin/install.md"))
    (first,) = {re.search(r"sudo sh install\.sh.*\n(.*)", text)[1] for text in texts}
    done = host.run(f'sudo() {{ env PATH={SECURE_PATH} "$@"; }}; cd /root\n{first}')
    assert done.stdout == "hello from a container\n"


def test_it_lists_its_parts_which_are_the_locked_ones_and_has_the_manual(host):
    runtime = host.run('dirname "$(readlink -f "$(command -v hostd)")"').stdout.strip() + "/.."
    parts = [line.split() for line in host.run(f"cat {runtime}/{PARTS}").stdout.splitlines()]
    installed = host.run(f"ls {runtime}/{SITE_PACKAGES}").stdout.lower().split()
    libraries = {name: version for source, name, version, *_ in parts if source == "pypi"}
    assert libraries.keys() == locks.python_pins().keys()
    for name, version in libraries.items():
        assert f"{name.replace('-', '_')}-{version}.dist-info" in installed
    assert {"python", "runc", "crun", "nftables"} <= {name for _, name, *_ in parts}
    assert host.run("hostctl manual coding-agents").stdout.startswith("# hostd for coding agents")


def test_release_has_checksums_a_wheel_notices_and_the_sources_of_its_parts(bundle):
    wheel, notices, sources, sums = release_files.write(bundle.parent, url=URL)
    checked = subprocess.check_output(["sha256sum", "--check", sums], cwd=bundle.parent, text=True)
    assert set(re.findall(r"(.*): OK", checked)) == {*os.listdir(bundle.parent)} - {sums.name}
    assert "hostd/installation/requirements.lock" in zipfile.ZipFile(wheel).namelist()
    for part in ("debian crun", "debian libc6 .* glibc=", "debian gcc-12", "conda-forge libfuse3"):
        assert re.search(f"(?m)^{part}", sources.read_text())
    for notice in ("debian-crun.txt", "doc/bash/copyright", "GPL-3", "pyfuse3", "ui/vendor"):
        assert notice in notices.read_text()


def test_needrestart_leaves_the_service_alone(host):
    rules = "do '/etc/needrestart/conf.d/hostd.conf'; %rules = %{$nrconf{override_rc}};"
    program = rules + "print map { $rules{$_} } grep { 'hostd.service' =~ $_ } keys %rules"
    assert host.run(shlex.join(["perl", "-e", program])).stdout == "0"


def test_service_starts_after_its_mounts_and_the_fabric_manager(host):
    def shown(name):
        return set(host.run(f"systemctl show -p {name} --value hostd").stdout.split())

    assert shown("After") >= {"remote-fs.target", "nvidia-fabricmanager.service"}
    assert shown("RequiresMountsFor") >= {"/var/lib/hostd", "/opt/hostd"}
    recorded = json.loads(host.run("cat /etc/hostd/data-mount.json").stdout)
    assert recorded == {"/var/lib/hostd": "/var/lib/hostd"}


def test_functions_jobs_and_sandboxes_run(host):
    assert "many: [0, 1, 4, 9, 16]" in host.run(HELLO).stdout
    compiles = "echo 'int main(){return 7;}' | gcc -xc - -o /tmp/a; /tmp/a"
    job = host.run(f'hostctl submit --no-files --wait -- sh -c "{compiles}"', check=False)
    assert job.returncode == 7, job.stderr
    box = host.run("hostctl sandbox create -o id").stdout.strip()
    assert host.run(f"hostctl sandbox exec {box} -- echo inside").stdout == "inside\n"
    host.run(f"hostctl sandbox stop {box}")


def test_the_bundle_brings_its_ssh_server_into_a_job(host):
    job = host.run("hostctl -q submit --no-files sleep 600").stdout.strip()
    host.run(f"timeout 120 sh -c 'until hostctl exec {job} -- true; do sleep 0.1; done'")
    # The machine has no ssh, so the one outside reaches it through a command inside.
    proxy = shlex.join(host.command(f"exec hostctl ssh --stdio {job}")).replace("%", "%%")
    options = [f"-o{key}={value}" for key, value in {"ProxyCommand": proxy, **OPTIONS}.items()]
    command = ["ssh", "-F", "/dev/null", *options, "job.hostd", "echo $HOSTD_JOB_ID"]
    env = {"PATH": DEFAULT_PATH, "HOME": "/root"}
    done = subprocess.run(command, env=env, input="", capture_output=True, text=True, timeout=120)
    assert done.stdout.strip() == job, done.stderr
    host.run(f"hostctl -q job cancel {job}")


def test_the_bundle_has_py_spy(host):
    assert host.run("/opt/hostd/current/libexec/hostd/py-spy --version").stdout.startswith("py-spy")


@pytest.mark.parametrize("runtime", ["crun", "runc"])
def test_doctor_finds_the_bundles_own_parts(host, runtime):
    done = host.run(f"hostd doctor --json --runtime-oci {runtime}")
    found = {each["id"]: each["found"] for each in json.loads(done.stdout)["items"]}
    assert found["oci_runtime"].endswith(f"/libexec/hostd/{runtime}")
    assert found["base_image"] == "in the bundle"


def test_nothing_names_the_place_where_the_bundle_was_made(host):
    names = "--include=*.so* --include=crun --include=runc --include=*.py --include=python3*"
    found = host.run(f"grep -rlF _placeholder_placeholder {names} /opt/hostd/current/", check=False)
    assert found.stdout == ""
    trust = "import ssl; print(ssl.create_default_context().cert_store_stats()['x509_ca'])"
    assert int(host.run(f'/opt/hostd/current/bin/python3 -c "{trust}"').stdout) > 100


def test_bundled_python_has_every_system_call_and_constant_that_hostd_names(host):
    done = host.run("/opt/hostd/current/bin/python3 tests/integration/install/missing_names.py")
    assert done.stdout == ""


def test_user_outside_the_group_is_told_so_and_a_member_gets_in(host):
    host.run("useradd -m visitor")
    for command in ("status", "doctor"):
        refused = host.run(f"su visitor -c 'hostctl {command}'", check=False)
        assert refused.returncode != 0
        assert "visitor is not in the group hostd" in refused.stdout + refused.stderr
        assert "usermod -aG hostd visitor" in refused.stdout + refused.stderr
    host.run("usermod -aG hostd visitor; su visitor -c 'hostctl status'")


@pytest.mark.long
def test_second_machine_joins_with_the_bundle_that_the_first_one_serves(host):
    with Machine(bare_debian_11()) as second:
        connect([host, second])
        line = host.run("hostctl host token").stdout.strip()
        second.run(line.replace("sudo ", ""))
        kept = "cat /opt/hostd/current/share/hostd/bundle.sha256"
        assert second.run(kept).stdout == host.run(kept).stdout
        own = json.loads(second.run("hostctl status -o json").stdout)["host_id"]
        job = host.run(f"hostctl submit --no-files --wait --host {own} -- echo there")
        assert "there" in job.stdout
        second.run("hostd leave")


@pytest.mark.long
def test_check_of_the_mounts_at_a_restart_leaves_jobs_running(host):
    waits = "echo waiting; sleep 1d"
    job = host.run(f'hostctl submit -o id --no-files -- sh -c "{waits}"').stdout.strip()
    host.run(f"timeout 120 sh -c 'until hostctl logs {job} | grep -q waiting; do sleep 0.2; done'")
    before = host.run("systemctl show -p MainPID --value hostd").stdout.strip()
    host.run(f"kill -KILL {before}; while kill -0 {before} 2>/dev/null; do sleep 0.1; done")
    host.run("timeout 120 sh -c 'until hostctl -q status; do sleep 0.2; done'")
    shown = json.loads(host.run(f"hostctl job show {job} -o json").stdout)
    host.run(f"hostctl job cancel {job}")
    assert [each["outcome"] for each in shown["attempts"]] == ["running"]


@pytest.mark.long
def test_late_data_disk_begins_no_empty_lab(host):
    host.run("hostctl volume create kept; systemctl stop hostd")
    host.run("mkdir /srv/disk; mount --bind /var/lib/hostd /srv/disk; umount -l /var/lib/hostd")
    try:
        host.run("systemctl start --no-block hostd")
        waits = "journalctl -u hostd | grep -q 'waiting for /var/lib/hostd to be mounted'"
        host.run(f'timeout 120 sh -c "until {waits}; do sleep 0.1; done"')
        assert host.run("ls -A /var/lib/hostd").stdout == ""
    finally:
        host.run("mount --bind /srv/disk /var/lib/hostd; umount /srv/disk")
    host.run("timeout 120 sh -c 'until hostctl volume ls kept; do sleep 0.2; done'")


def test_enter_keeps_the_data_and_yes_removes_everything(host):
    first, *rest = host.command("/opt/hostd/uninstall.sh")
    with pexpect.spawn(first, rest, timeout=60) as asked:
        asked.expect_exact("Delete all data in /var/lib/hostd")
        asked.expect_exact("[y/N]")
        asked.sendline("")
        asked.expect_exact("nothing was removed")
        asked.expect(pexpect.EOF)
    assert asked.exitstatus == 3
    host.run("test -f /var/lib/hostd/state.db; hostctl status")
    host.run("/opt/hostd/uninstall.sh --yes" + GONE)
