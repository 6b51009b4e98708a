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
from hostd.cloud.bootstrap.payload import payload_for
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
_IN_TURN = "exec 8>/run/hostd-boot.lock\nflock 8\n"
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
rm -rf {incoming} {environment}/share/hostd/bundle.tar {environment}/share/hostd/base-image.tar.zst
"""
_START = f"""\
[ ! -e {_STARTED} ] || exit 0
systemctl stop hostd
{_SETUP} accept
systemctl enable --quiet --no-reload hostd
if ! systemctl start hostd; then
    journalctl -u hostd -n 20 --no-pager -o cat
    exit 1
fi
touch {_STARTED}
"""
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
        said = await self._test(session, "request")
        if REQUEST_MARK not in said:
            raise BootError(f"the instance made no signing request: {said[-300:]}")
        self.on_step("admit")
        admission = await admit(said[said.index(REQUEST_MARK) :])
        self.on_step("start")
        await session.run("the start of hostd", _IN_TURN + _START, [admission])

    async def _use_local_disk(self, session: Session) -> None:
        script = local_disk.script(str(Config().data_dir))
        said = await session.run("mounting the local disk", _IN_TURN + script)
        if why := said.partition(local_disk.NOT_USED)[2].strip():
            log.warning(
                "an instance uses only its boot disk", launch=self.target.launch_id, why=why
            )

    async def prepare_image(self, session: Session) -> None:
        """Install anew even over this version, test, and leave nothing of this instance."""
        await self._look(session)
        await self._install(session)
        await self._test(session, "test")
        await session.run("cleaning up", _IN_TURN + _CLEAN)

    async def _look(self, session: Session) -> list[str]:
        return (await session.run("the first command", _IN_TURN + _LOOK)).split()

    async def _install(self, session: Session) -> None:
        self.on_step("send")
        architecture = self.target.offer.architecture
        payload = await asyncio.to_thread(payload_for, architecture, self.bundle_dir)
        names = {
            "incoming": _INCOMING,
            "file": shlex.quote(f"{_INCOMING}/{payload.name}"),
            "environment": _ENVIRONMENT,
            "size": payload.size,
        }
        async with self.senders:
            await session.run("sending hostd", _IN_TURN + _SEND.format(**names), payload.pieces())
        self.on_step("install")
        script = installer.script_with(url="", archives={}).encode()
        await session.run("install.sh", _IN_TURN + _INSTALL.format(**names), [script])

    async def _test(self, session: Session, command: str) -> str:
        self.on_step("self_test")
        script = f"{_IN_TURN}{_SETUP} {command} --gpus {self.target.offer.gpus}"
        return await session.run("the self-test", script)
