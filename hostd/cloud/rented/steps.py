"""The steps over SSH that make a guest of a rented machine, with the login that an admin gave.

Sending, installing, the self-test and the start are those of a pool's instance. Unlike an instance,
the machine may have other users and other uses, so it is examined first, and is put back as it was
if it turns out to be unfit. Each step can be repeated.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, closing, suppress
from dataclasses import dataclass
from pathlib import Path

from hostd.cloud.bootstrap import bootstrap, ssh
from hostd.cloud.bootstrap.boot import BootError
from hostd.cloud.bootstrap.payload import payload_for
from hostd.cloud.bootstrap.session import Session
from hostd.cloud.rented.tunnel import DAEMON
from hostd.errors import ConflictError, Error
from hostd.ids import HostId, is_guest

UNINSTALL = "/opt/hostd/uninstall.sh"
DATA_DIR = "/var/lib/hostd"
_INCOMING = "/opt/hostd-incoming"
"""This is not in /var/tmp, where another user of the machine could have put a link."""

PCI_DEVICES = "/sys/bus/pci/devices"
COUNT_GPUS = f"""\
gpus=0
for device in {PCI_DEVICES}/*; do
    if grep -qsx 0x10de "$device/vendor" && grep -qs '^0x030[02]' "$device/class"; then
        case $(readlink "$device/driver") in */vfio-pci) ;; *) gpus=$((gpus + 1)) ;; esac
    fi
done
echo "hostd-gpus=$gpus"
"""
"""Counts NVIDIA's VGA and 3D controllers, which needs no driver. Those that the machine passes on
to virtual machines are left out."""
_EXAMINE = f"""\
echo "hostd-system=$(uname -s)"
echo "hostd-architecture=$(uname -m)"
echo "hostd-name=$(uname -n)"
[ ! -d /run/systemd/system ] || echo hostd-systemd=yes
[ ! -e /opt/hostd/current ] || echo hostd-installed=yes
[ ! -e /etc/hostd/hostd.env ] || sed -n 's/^HOSTD_DATA_DIR=/hostd-data=/p' /etc/hostd/hostd.env
[ ! -e /etc/systemd/system/hostd.service ] || [ -e /opt/hostd/current ] || echo hostd-moved=yes
[ ! -e {DATA_DIR}/host-id ] || echo "hostd-id=$(cat {DATA_DIR}/host-id)"
[ ! -e {DATA_DIR}/pki/ca.crt ] || echo "hostd-ca=$(tr -d '\\n' <{DATA_DIR}/pki/ca.crt)"
{COUNT_GPUS}"""
_KEYS = "~/.ssh/authorized_keys"
_AUTHORIZE = f"""\
umask 077
mkdir -p ~/.ssh
read -r line
if ! grep -qsxF "$line" {_KEYS}; then
    [ ! -s {_KEYS} ] || [ -z "$(tail -c 1 {_KEYS})" ] || echo >>{_KEYS}
    printf '%s\\n' "$line" >>{_KEYS}
fi
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Facts:
    """What a machine says about itself. Its root may be a stranger, so none of it is trusted."""

    name: str
    architecture: str
    gpus: int
    """So many of NVIDIA's GPUs are on its bus, whether or not they work."""
    has_hostd: bool
    host_id: str
    """The guest that it is or was. This is empty on a new machine."""


def read_facts(said: str, machine: str, ca_certificate: str) -> Facts:
    """Return the facts in the output of ``_EXAMINE``.

    Raises:
        ConflictError: the machine cannot be a guest, or hostd already serves somebody else there.
    """
    pairs = (line.partition("=") for line in said.splitlines() if line.startswith("hostd-"))
    facts = {key.removeprefix("hostd-"): value.strip() for key, _, value in pairs}
    if facts.get("system") != "Linux":
        system = facts.get("system", "an unknown system")
        raise ConflictError(
            f"{machine} runs {system:.40}, and hostd's containers need Linux",
            hint="choose a machine with Linux 5.10 or newer",
        )
    if "systemd" not in facts:
        raise ConflictError(
            f"systemd does not run on {machine}, so it is probably a container itself",
            hint="rent a virtual or a physical machine: hostd cannot start containers in another",
        )
    host_id = facts.get("id", "")
    is_elsewhere = "moved" in facts or facts.get("data", DATA_DIR).strip("\"'") != DATA_DIR
    uninstall = "if nobody needs it, run its uninstall.sh there as root, which deletes its data"
    if is_elsewhere or (host_id and not is_guest(HostId(host_id))):
        raise ConflictError(f"{machine} has an installation of hostd of its own", hint=uninstall)
    own_ca = ca_certificate.replace("\n", "")
    if facts.get("ca", own_ca) != own_ca:
        raise ConflictError(f"{machine} is a guest of another lab", hint=uninstall)
    gpus = facts.get("gpus", "")[:4]
    return Facts(
        name=facts.get("name", ""),
        architecture=facts.get("architecture", ""),
        gpus=int(gpus) if gpus.isdecimal() else 0,
        has_hostd="installed" in facts,
        host_id=host_id,
    )


def key_line(public_key: str, host_id: HostId) -> str:
    """Return a line of ``authorized_keys`` whose key reaches the daemon, and can delete itself."""
    options = (
        "restrict",
        "port-forwarding",
        f'permitopen="{DAEMON[0]}:{DAEMON[1]}"',
        # sshd has no word for "none" here, and a port that nothing uses has the same effect.
        'permitlisten="127.0.0.1:1"',
        f'command="{_delete_key(host_id)}"',
    )
    return f"{','.join(options)} {public_key} hostd-{host_id}"


def _delete_key(host_id: HostId) -> str:
    return f"sed -i --follow-symlinks /hostd-{host_id}/d {_KEYS}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Steps:
    """The steps for one machine, over one SSH connection."""

    login: ssh.Login
    host_key: str
    as_user: Session
    as_root: Session

    async def examine(self, ca_certificate: str) -> Facts:
        """Return what the machine is, without changing it. Raises as ``read_facts`` does."""
        said = await self.as_root.run("the first command", _EXAMINE)
        return read_facts(said, self.login.host, ca_certificate)

    async def authorize(self, public_key: str, host_id: HostId) -> None:
        """Let the lab's key open tunnels, as the user who has logged in."""
        line = f"{key_line(public_key, host_id)}\n"
        await self.as_user.run(f"adding a key to {_KEYS}", _AUTHORIZE, [line.encode()])

    async def install(self, facts: Facts, bundle_dir: str, say: Callable[[str], None]) -> str:
        """Install this version of hostd and test it. Return the machine's signing request."""
        payload = await asyncio.to_thread(payload_for, facts.architecture, bundle_dir)
        say(f"sending {payload.name} ({payload.size / 1e6:.0f} MB)")
        await bootstrap.send(self.as_root, payload, _INCOMING)
        say("installing it")
        # The archive stays, because an upgrade by a wheel takes its Python from there.
        await bootstrap.install(self.as_root, payload, _INCOMING, keeps_archive=True)
        with_gpus = f", and whether they can use its GPUs ({facts.gpus})" if facts.gpus else ""
        say(f"testing whether the machine runs containers{with_gpus}")
        return await bootstrap.signing_request(self.as_root, facts.gpus)

    async def start(self, welcome: bytes) -> None:
        """Give the machine its identity, and start its daemon, also at every boot."""
        script = bootstrap.IN_TURN + bootstrap.START
        await self.as_root.run("the start of hostd", script, [welcome])

    async def undo(self, facts: Facts, host_id: HostId) -> None:
        """Take back what a failed addition has left, as far as the connection still allows."""
        with suppress(Error):
            await self.as_user.run("deleting the key", _delete_key(host_id))
        script = f"{bootstrap.IN_TURN}rm -rf {_INCOMING}\n"
        if not facts.has_hostd:
            script += f"[ ! -e {UNINSTALL} ] || {UNINSTALL} --yes --quiet --keep-data\n"
        with suppress(Error):
            await self.as_root.run("removing hostd", script)


@asynccontextmanager
async def logged_in(
    login: ssh.Login, known: Path, say: Callable[[str], None]
) -> AsyncIterator[Steps]:
    """Log in as ``hostctl host add`` does. Leaving the block ends the connection.

    ``say`` learns what a step waits for, in another thread.

    Raises:
        AuthError: the machine's key is unknown or wrong, or the login or sudo is refused.
        ConnectionError: it cannot be reached, or was lost.
        ConflictError: a step has failed within the block.
    """
    with closing(ssh.client_for(login, known)) as client:
        sudo, preamble = await asyncio.to_thread(ssh.log_in_for_root, client, login, known)
        steps = Steps(
            login=login,
            host_key=client.host_key,
            as_user=Session(client, silence_s=ssh.SILENCE_S),
            as_root=Session(client, sudo=sudo, preamble=preamble, silence_s=ssh.SILENCE_S, say=say),
        )
        try:
            yield steps
        except BootError as error:
            hint = error.hint or "remove the cause there, then run this command again"
            raise ConflictError(f"on {login.host}, {error.text}", hint=hint) from error
