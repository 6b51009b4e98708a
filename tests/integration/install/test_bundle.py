"""The bundle on Debian 11 without Python, a compiler, nft or a network: from curl to a job."""

import json

import pexpect
import pytest

from tests.bundle import URL, served
from tests.machine import GONE, Machine, bare_debian_11, connect

pytestmark = [pytest.mark.root, pytest.mark.slow]

INSTALL = f"curl -fsS {URL}/install.sh | sh -s -- --yes"
HELLO = "cd examples; hostctl run hello.py"


@pytest.fixture(scope="module")
def host(bundle):
    with Machine(bare_debian_11()) as machine:
        found = machine.run("for p in python3 cc nft ip runc; do command -v $p || true; done")
        assert found.stdout == ""
        with served(bundle.parent, machine):
            done = machine.run(INSTALL)
        assert "warning" not in done.stderr
        yield machine


def test_functions_jobs_and_sandboxes_run(host):
    assert "many: [0, 1, 4, 9, 16]" in host.run(HELLO).stdout
    compiles = "echo 'int main(){return 7;}' | gcc -xc - -o /tmp/a; /tmp/a"
    job = host.run(f'hostctl submit --no-files --wait -- sh -c "{compiles}"', check=False)
    assert job.returncode == 7, job.stderr
    box = host.run("hostctl sandbox create -o id").stdout.strip()
    assert host.run(f"hostctl sandbox exec {box} -- echo inside").stdout == "inside\n"
    host.run(f"hostctl sandbox stop {box}")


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
