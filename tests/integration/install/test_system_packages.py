"""The set-up removes no package and leaves no service, with the real apt, dpkg and systemd.

The machine's archive has a stand-in for each package that the script asks for.
"""

import re

import pytest

from tests.machine import Machine, bare_debian_11
from tests.support.lab_machines import (
    build_package,
    install_dockers_packages,
    packages_of,
    services_of,
)

pytestmark = [pytest.mark.root, pytest.mark.slow]

SET_UP = "sh scripts/set_up.sh test-packages --yes"
REGISTRY = {
    "lib/systemd/system/docker-registry.service": (
        "[Service]\nExecStartPre=/bin/touch /srv/started\nExecStart=/bin/sleep 1d\n"
        "[Install]\nWantedBy=multi-user.target\n"
    ),
    "DEBIAN/postinst": (
        "#!/bin/sh\ndeb-systemd-helper enable docker-registry.service\n"
        "systemctl daemon-reload\ndeb-systemd-invoke start docker-registry.service\n"
    ),
}
PUBLISH = """cd /srv/packages
for file in *.deb; do
    dpkg-deb --field $file
    printf 'Filename: %s\\nSize: %s\\nSHA256: %.64s\\n\\n' $file $(stat -c %s $file) "$(sha256sum $file)"
done >Packages
echo 'deb [trusted=yes] file:/srv/packages ./' >/etc/apt/sources.list
"""


@pytest.fixture
def machine():
    with Machine(bare_debian_11()) as made:
        install_dockers_packages(made)
        made.run("ln -s /bin/true /usr/local/bin/weed")
        asked = re.search(r"to install: (.*)", made.run(f"{SET_UP} --dry-run").stdout)[1].split()
        for name in {*asked, "runc", "snapd"} - {"runsc"}:
            build_package(made, name, files=REGISTRY if name == "docker-registry" else {})
        yield made


def test_tools_that_would_harm_the_machine_are_named_and_the_others_installed(machine):
    build_package(machine, "podman", "Conflicts: docker-ce")
    build_package(machine, "chromium-headless-shell", "Pre-Depends: snapd")
    packages, services = packages_of(machine), services_of(machine)
    machine.run(PUBLISH)
    assert "replace others: chromium-headless-shell podman runsc\n" in machine.run(SET_UP).stderr
    assert packages_of(machine) >= packages | {"docker-registry", "crun"}
    assert services_of(machine) == services
    machine.run("test ! -e /srv/started; test ! -e /usr/sbin/policy-rc.d")


def test_needed_package_that_conflicts_stops_the_set_up(machine):
    build_package(machine, "crun", "Conflicts: containerd.io")
    packages = packages_of(machine)
    machine.run(PUBLISH)
    done = machine.run("sh install.sh --deps-only --yes", check=False)
    assert done.returncode == 5
    assert "never lets it remove a package" in done.stderr
    assert packages_of(machine) == packages
    machine.run("test ! -e /usr/sbin/policy-rc.d")


@pytest.mark.long
def test_service_that_the_sites_own_policy_has_started_is_stopped(machine):
    services = services_of(machine)
    machine.run("ln -s /bin/true /usr/sbin/policy-rc.d;" + PUBLISH)
    machine.run(f"{SET_UP}; test -e /srv/started; test -L /usr/sbin/policy-rc.d")
    assert services_of(machine) == services
