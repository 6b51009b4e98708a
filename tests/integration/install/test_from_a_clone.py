"""From a clone to a running lab on fresh machines. The clone has what is committed.

Debian 11 stands in for Ubuntu 22.04, with a Python and an SQLite that are too old. Debian 13
stands in for a new Ubuntu, and has packages that conflict with runc as Docker's do.
"""

import json
import re
import subprocess

import pytest

from hostd.installation import locks
from tests.daemon_process import ROOT
from tests.machine import GONE, Machine, bare_debian_11, connect
from tests.support.lab_machines import (
    CLONE,
    install_dockers_packages,
    lab_machine,
    packages_of,
    services_of,
)
from tests.support.manual_examples import blocks_of

# Each test sets up whole machines, and one runs make test there, so they cost as much as a VM.
pytestmark = [pytest.mark.root, pytest.mark.slow, pytest.mark.vm, pytest.mark.timeout(7_200)]


def in_clone(machine, script, *, user="root"):
    return machine.run(f"cd {CLONE}; sudo -u {user} sh -eu <<'END'\n{{\n{script}\n}}\nEND").stdout


def check_demo(machine, *, user):
    said = in_clone(machine, "make demo 2>&1", user=user)
    assert "best: alpha=" in said
    assert re.findall(r"(?m)^fit_\d +([\d.]+)", said) == ["0.5", "0.1", "0.01"]
    assert "make demo KEEP=1" in said
    assert "ranked by the lowest val_loss" in said
    assert not {"pytest", "ruff", "playwright"} & set(in_clone(machine, "ls .venv/bin").split())


def install_as_the_readme_says(machine):
    """Run the README's first block for a lab, and return what it has printed."""
    section = (ROOT / "README.md").read_text().partition("## Install it in a lab")[2]
    return in_clone(machine, re.search(r"(?s)```sh\n(.*?)```", section)[1])


def let_people_in_as_the_guide_says(machine):
    """Add the guide's settings to what the README has installed, and return Alice's invitation."""
    settings = blocks_of("admin/set-up-a-lab", "## Let people in")[0].code
    machine.run(f"cat >> /etc/hostd/hostd.toml <<'END'\n{settings}END")
    return machine.run("systemctl restart hostd && hostctl user invite --laptop alice").stdout


def check_main_job(machine):
    assert "many: [0, 1, 4, 9, 16]" in in_clone(machine, "hostctl run examples/hello.py")
    job = machine.run("hostctl -q submit --no-files sleep 1h").stdout.strip()
    machine.run(f"timeout 300 sh -c 'until hostctl exec {job} -- true; do sleep 1; done'")
    assert machine.run(f"hostctl ssh {job} -- printenv HOSTD_JOB_ID").stdout.strip() == job
    machine.run(f"hostctl -q job cancel {job}")
    box = machine.run("hostctl sandbox create -o id").stdout.strip()
    assert machine.run(f"hostctl sandbox exec {box} -- echo inside").stdout == "inside\n"
    machine.run(f"hostctl sandbox stop {box}")


def check_locked_libraries(machine):
    frozen = machine.run("/opt/hostd/current/bin/python -m pip list --format=freeze").stdout
    locked = {pin.split()[0] for pin in locks.python_pins().values()}
    assert locked - set(frozen.lower().replace("_", "-").split()) == set()


def test_old_system_gets_the_locked_runtime_a_second_person_and_a_second_host():
    with lab_machine(11) as first, lab_machine(11, subnet="10.0.3") as second:
        connect([first, second], routes=["10.0.3.100", "10.0.2.100"])
        services = services_of(first)
        first.run("useradd -m ada; echo 'ada ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/ada")
        first.run(f"chown -R ada: {CLONE}")
        check_demo(first, user="ada")
        assert "hello from a container" in install_as_the_readme_says(first)
        said = let_people_in_as_the_guide_says(first)
        assert services_of(first) - services == {"hostd.service"}
        check_locked_libraries(first)
        check_main_job(first)

        second.run("apt-get -qq update; apt-get -qq install python3-venv; useradd -m alice")
        laptop_line = re.search(r"curl .*client\.sh.*", said)[0]
        submit = "~/.local/bin/hostctl submit --no-files --name hers --wait -- echo from afar"
        assert "from afar" in in_clone(second, f"cd; {laptop_line}\n{submit}", user="alice")
        assert json.loads(first.run("hostctl job show hers -o json").stdout)["owner"] == "alice"

        second.run(f"rm -r {CLONE}; cd /; " + first.run("hostctl host token").stdout)
        check_locked_libraries(second)
        host = json.loads(second.run("hostctl status -o json").stdout)["host_id"]
        job = first.run(f"hostctl submit --no-files --wait --host {host} -- echo there")
        assert "there" in job.stdout
        second.run("hostd leave; /opt/hostd/uninstall.sh --yes" + GONE)


def test_new_system_keeps_docker_through_the_demo_the_installation_and_the_tests():
    with lab_machine(13) as machine:
        install_dockers_packages(machine)
        packages, services = packages_of(machine), services_of(machine)
        check_demo(machine, user="root")
        assert "hello from a container" in install_as_the_readme_says(machine)
        check_locked_libraries(machine)
        check_main_job(machine)
        machine.run("/opt/hostd/uninstall.sh --yes")
        print(in_clone(machine, "make test")[-6_000:])
        assert packages - packages_of(machine) == set()
        assert services_of(machine) - services == set()


def test_old_system_makes_a_bundle_that_installs_without_a_network():
    with lab_machine(11) as builder, Machine(bare_debian_11(), on_disk=True) as host:
        in_clone(builder, "make bundle")
        made = f"/proc/{builder.init}/root{CLONE}/dist"
        subprocess.run(["cp", "-r", made, f"/proc/{host.init}/root/srv"], check=True)
        host.run("cd /srv/dist; sha256sum --check SHA256SUMS; sh install.sh")
        assert host.run("hostctl submit --no-files --wait -- echo ran").stdout == "ran\n"
        assert re.search(r"debian crun 1\.8\S* crun=", host.run("cat /srv/dist/SOURCES.txt").stdout)
