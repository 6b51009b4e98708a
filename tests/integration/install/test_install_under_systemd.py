"""install.sh of a checkout as an administrator uses it: under a real systemd, with the real daemon.

The machine has this machine's own files, so that everything is there that is here.
"""

from pathlib import Path

import pytest

from tests.machine import GONE, Machine

pytestmark = [pytest.mark.root, pytest.mark.slow, pytest.mark.long]


@pytest.fixture
def machine():
    with Machine(Path("/"), has_network=True) as made:
        yield made


def test_service_is_installed_restarted_upgraded_and_removed(machine):
    # This machine's network is shared: no port, only the socket.
    machine.run("mkdir /etc/hostd; printf '[api]\\nlisten = \"\"\\n' > /etc/hostd/hostd.toml")
    machine.run("sh install.sh --yes")
    assert machine.run("systemctl is-active hostd").stdout == "active\n"
    assert machine.run("stat -c %a /etc/hostd/hostd.env").stdout == "600\n"
    before = machine.run("systemctl show -P MainPID hostd").stdout.strip()

    # A killed daemon comes back by itself.
    machine.run(f"kill -KILL {before}; until hostctl -q status >/dev/null 2>&1; do sleep 0.1; done")
    assert machine.run("systemctl show -P MainPID hostd").stdout.strip() != before

    # Again: what the administrator wrote stays, the service answers.
    machine.run(
        "echo '# mine' >> /etc/hostd/hostd.env; sh install.sh --yes --quiet; hostctl status"
    )
    machine.run("grep -q '# mine' /etc/hostd/hostd.env")

    machine.run("rm /etc/hostd/hostd.toml; sh /opt/hostd/uninstall.sh --yes" + GONE)
