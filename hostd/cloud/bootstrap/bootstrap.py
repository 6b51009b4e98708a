"""The steps over SSH that make a host of an instance.

Each can be repeated. On the instance they take turns, since one of a lost leader may still run.
"""

from __future__ import annotations

import asyncio
import shlex
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from hostd.cloud.bootstrap import local_disk
from hostd.cloud.bootstrap.boot import BootError, Step, Target
from hostd.cloud.bootstrap.payload import Payload, payload_for
from hostd.cloud.bootstrap.session import Session, connect
from hostd.cloud.bootstrap.user_data import BOOT_DIRECTORY, SEAL_SCRIPT, Keys
from hostd.config import Config
from hostd.errors import ConnectionError
from hostd.log import get_logger
from hostd.peer import installer

log = get_logger(__name__)

DIAL_EVERY_S = 0.2
REQUEST_MARK = "-----BEGIN CERTIFICATE REQUEST-----"

_ENVIRONMENT = f"/opt/hostd/versions/{installer.VERSION}"
_INCOMING = "/var/tmp/hostd-incoming"
_STARTED = f"{BOOT_DIRECTORY}/started"
TURN_WAIT_S = 540
"""This is less than ``ssh.SILENCE_S``, so that the machine can say why it gives up."""
LOCK_FILE = "/run/hostd-boot.lock"
IN_TURN = f"""\
exec 8>{LOCK_FILE}
if ! flock -n 8; then
    echo "waiting: an earlier attempt still installs or removes hostd (at most {TURN_WAIT_S} s)"
    if ! flock -w {TURN_WAIT_S} 8; then
        echo "error: an earlier attempt to install or remove hostd has not ended"
        echo "hint: end the processes that fuser -v {LOCK_FILE} lists there, and try again"
        exit 1
    fi
fi
"""
_SETUP = f"{_ENVIRONMENT}/bin/python3 -I -m hostd.cloud.controller.instance_setup"
_LOOK = f"""\
# An update of the driver or of systemd would end work that runs.
systemctl stop --no-block apt-daily.timer apt-daily-upgrade.timer 2>/dev/null || true
if [ -e {_STARTED} ]; then echo hostd=started
elif [ "$(readlink /opt/hostd/current)" = {_ENVIRONMENT} ] && [ ! -e {_INCOMING} ] &&
    [ -e /etc/systemd/system/hostd.service ]; then echo hostd=installed
fi
"""
_SEND = """\
mkdir -p {incoming}
head -c {size} >{file}
[ "$(wc -c <{file})" = {size} ]
"""
_INSTALL = """\
sh -s -- --yes --quiet --no-start --prefix /opt/hostd --source {file}
rm -rf {incoming} {environment}/share/hostd/base-image.tar.zst
"""
START = f"""\
systemctl stop hostd
{_SETUP} accept
systemctl enable --quiet --no-reload hostd
if ! systemctl start hostd; then
    journalctl -u hostd -n 20 --no-pager -o cat
    exit 1
fi
"""
_START_ONCE = f"[ ! -e {_STARTED} ] || exit 0\n{START}touch {_STARTED}\n"
_CLEAN = f"""\
if command -v cloud-init >/dev/null; then cloud-init clean --logs || true; fi
rm -f /etc/ssh/ssh_host_*
: >/etc/machine-id
sync
sh {SEAL_SCRIPT}
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Bootstrap:
    """The steps for one instance."""

    target: Target
    on_step: Callable[[Step], None]
    bundle_dir: str
    senders: asyncio.Semaphore
    """Instances share the lab's uplink: the first ones are ready sooner when the others wait."""

    async def attempt(self, work: Callable[[Session], Awaitable[None]], *, last: str = "") -> str:
        """Log in and work. Returns why the connection failed, which is logged when it is not
        ``last``; nothing when all was done.

        Raises:
            BootError: a step failed.
        """
        target = self.target
        try:
            keys = Keys.parse(target.keys)
            async with connect(target.public_address, target.pool.ssh_port, keys) as session:
                await work(session)
        except ConnectionError as error:
            if str(error) != last:
                log.info("waiting for an instance", launch=target.launch_id, why=str(error))
            await asyncio.sleep(DIAL_EVERY_S)
            return str(error)
        return ""

    async def start(self, admit: Callable[[str], Awaitable[bytes]], session: Session) -> None:
        """Bring the daemon to run. ``admit`` answers a signing request with what it needs."""
        found = await self._look(session)
        if "hostd=started" in found:
            return
        if self.target.offer.local_disk_gib:
            await self._use_local_disk(session)
        if "hostd=installed" not in found:
            await self._install(session)
        self.on_step("self_test")
        request = await signing_request(session, self.target.offer.gpus)
        self.on_step("admit")
        admission = await admit(request)
        self.on_step("start")
        await session.run("the start of hostd", IN_TURN + _START_ONCE, [admission])

    async def _use_local_disk(self, session: Session) -> None:
        script = local_disk.script(str(Config().data_dir))
        said = await session.run("mounting the local disk", IN_TURN + script)
        if why := said.partition(local_disk.NOT_USED)[2].strip():
            log.warning(
                "an instance uses only its boot disk", launch=self.target.launch_id, why=why
            )

    async def prepare_image(self, session: Session) -> None:
        """Install anew even over this version, test, and leave nothing of this instance."""
        await self._look(session)
        await self._install(session)
        self.on_step("self_test")
        await _test(session, "test", self.target.offer.gpus)
        await session.run("cleaning up", IN_TURN + _CLEAN)

    async def _look(self, session: Session) -> list[str]:
        return (await session.run("the first command", IN_TURN + _LOOK)).split()

    async def _install(self, session: Session) -> None:
        self.on_step("send")
        architecture = self.target.offer.architecture
        payload = await asyncio.to_thread(payload_for, architecture, self.bundle_dir)
        async with self.senders:
            await send(session, payload, _INCOMING)
        self.on_step("install")
        await install(session, payload, _INCOMING, keeps_archive=False)


async def send(session: Session, payload: Payload, incoming: str) -> None:
    """Put hostd's archive or wheel into a directory of the machine."""
    file = shlex.quote(f"{incoming}/{payload.name}")
    script = _SEND.format(incoming=incoming, file=file, size=payload.size)
    await session.run("sending hostd", IN_TURN + script, payload.pieces())


async def install(
    session: Session, payload: Payload, incoming: str, *, keeps_archive: bool
) -> None:
    """Install what ``send`` has brought, without starting it, and delete that directory."""
    file = shlex.quote(f"{incoming}/{payload.name}")
    script = _INSTALL.format(incoming=incoming, file=file, environment=_ENVIRONMENT)
    if not keeps_archive:
        script += f"rm -f {_ENVIRONMENT}/share/hostd/bundle.tar\n"
    text = installer.script_with(url="", archives={}).encode()
    await session.run("install.sh", IN_TURN + script, [text])


async def signing_request(session: Session, gpus: int) -> str:
    """Run the self-test, and return the machine's signing request."""
    said = await _test(session, "request", gpus)
    if REQUEST_MARK not in said:
        raise BootError(f"the machine made no signing request: {said[-300:]}")
    return said[said.index(REQUEST_MARK) :]


async def _test(session: Session, command: str, gpus: int) -> str:
    return await session.run("the self-test", f"{IN_TURN}{_SETUP} {command} --gpus {gpus}")
