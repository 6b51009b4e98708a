"""What is bound into the container of one step, and taken away with it.

The site's files, a heredoc that is a script, the packages that pip and uv keep for a user, and
the mounts that the step asks for. A bind mount is an image of its own, made of the files and
mounted like any other: it is read lazily, and what a step writes there is gone with the mount.
"""

from __future__ import annotations

import asyncio
import base64
import binascii
import contextlib
import json
import shutil
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from pathlib import Path

from hostd.agent.functions.staging import stage, stage_for_modal
from hostd.build import site as site_settings
from hostd.build.agents import Agents
from hostd.build.caches import Caches
from hostd.build.mounts import MountOptions
from hostd.build.order import StepOrder
from hostd.build.projects import is_project_command
from hostd.build.site import Site
from hostd.build.steps import SCRIPT_PATH
from hostd.errors import InvalidError
from hostd.fs import FileSystem
from hostd.ids import ImageId
from hostd.runtime import BindMount
from hostd.runtime.spec import LIB_TARGET

PACKAGES_DIR = "/run/hostd/cache"
"""No part of any layer: it would enlarge it, and holds the addresses of the site's index."""
PACKAGES_ENV = {
    "PIP_CACHE_DIR": f"{PACKAGES_DIR}/pip",
    "UV_CACHE_DIR": f"{PACKAGES_DIR}/uv",
    # The cache is on another file system than the layer, so hard links cannot work.
    "UV_LINK_MODE": "copy",
}
_SECRET_MODE = 0o400


@dataclass(frozen=True, slots=True)
class Granted:
    """What whoever builds lets the steps use, for mounts that name it."""

    secrets: Mapping[str, str]
    """In base64."""
    agents: Agents
    shares_packages: bool = True
    empties_caches_for: str = ""
    """The id of the build, if it is forced: its cache mounts then begin empty, as in Docker."""


class Attachments:
    """Makes the mounts of steps; one instance serves all builds."""

    def __init__(
        self,
        *,
        fs: FileSystem,
        caches: Caches,
        run_dir: Path,
        scratch: Path,
    ) -> None:
        self._fs = fs
        self._caches = caches
        self._site_dir = run_dir / "build" / "site"
        self._secrets_dir = run_dir / "build" / "secrets"
        self._scratch = scratch
        self._lib = run_dir / "build" / "lib"
        self._staging = asyncio.Lock()
        self.wait_lib: Callable[[], Awaitable[Path]] = self._stage_lib
        """Returns the runner and the SDK. A daemon lends the copy that its containers have."""

    async def make(
        self,
        order: StepOrder,
        *,
        person: str,
        site: Site,
        agents: Agents | None,
        stack: contextlib.AsyncExitStack,
    ) -> tuple[list[BindMount], dict[str, str]]:
        """The mounts of a step, and the environment that comes with them; gone with the stack.

        Raises:
            InvalidError: a secret or an agent is required and was not given.
        """
        name = order.held.id
        packages = await stack.enter_async_context(self._package_cache(order, person))
        mounts = [BindMount(source=packages, target=PACKAGES_DIR, read_only=False)]
        staged = await asyncio.to_thread(site_settings.stage, site, self._site_dir)
        mounts += site_settings.mounts(site, staged)
        env = dict(PACKAGES_ENV)
        if any("--no-build-isolation" in each for each in order.args):
            # flash-attn and others rename a wheel from pip's build directory into its cache.
            env["TMPDIR"] = PACKAGES_DIR
        own = self._scratch / name
        stack.callback(shutil.rmtree, own, ignore_errors=True)
        if order.script is not None:
            own.mkdir(parents=True)
            script = own / "script"
            script.write_bytes(order.script)
            script.chmod(0o755)
            mounts.append(BindMount(source=script, target=SCRIPT_PATH))
        if order.has_sdk:
            lib = await self.wait_lib()
            mounts.append(BindMount(source=lib, target=LIB_TARGET))
            if order.env.get("HOSTD_AS_MODAL") == "1":
                await asyncio.to_thread(stage_for_modal, lib)
        for number, (mount, files) in enumerate(order.mounts):
            if mount.kind == "secret":
                self._add_secret(f"{name}-{number}", mount, order.secrets, mounts, env, stack)
                continue
            if mount.kind == "ssh":
                socket = self._secrets_dir / f"{name}-{number}"
                if agents is not None and await agents.listen(socket, mount, stack):
                    target = mount.target or f"/run/buildkit/ssh_agent.{number}"
                    mounts.append(BindMount(source=socket, target=target))
                    env.setdefault("SSH_AUTH_SOCK", target)
                continue
            if mount.kind == "cache":
                first = await self._bind(f"{name}-{number}", files, stack) if files else None
                # As in BuildKit, another owner, mode or first content makes another cache.
                facts = (person, mount.id, mount.uid, mount.gid, mount.mode, files)
                # Code in containers must not read what its owner's builds have left there.
                kind = "mount" if order.shares_packages else "mount of code"
                source = await stack.enter_async_context(
                    self._caches.use(
                        f"{kind} {json.dumps(facts)}",
                        sharing=mount.sharing,
                        mode=0o755 if mount.mode is None else mount.mode,
                        uid=mount.uid,
                        gid=mount.gid,
                        first=first,
                        empty_for=order.empties_caches_for,
                    )
                )
            elif mount.kind == "tmpfs":
                continue  # The runtime makes it.
            else:
                assert files is not None, mount.target
                source = await self._bind(f"{name}-{number}", files, stack)
            mounts.append(BindMount(source=source, target=mount.target, read_only=mount.read_only))
        return mounts, env

    def _package_cache(
        self, order: StepOrder, person: str
    ) -> contextlib.AbstractAsyncContextManager[Path]:
        """Return the cache of a step's installers. A forced step of a project gets an empty one."""
        is_afresh = bool(order.empties_caches_for) and is_project_command(order.args)
        sharing = "shared" if order.shares_packages and not is_afresh else "never"
        # Each user has one: a step can write there what the next one installs, and uv itself.
        own_files = f" with {order.package_cache}" if order.package_cache else ""
        return self._caches.use(f"packages{own_files} of {person}", sharing=sharing, mode=0o1777)

    async def _stage_lib(self) -> Path:
        """The runner and the SDK; made at the first call."""
        async with self._staging:
            if not self._lib.exists():
                await asyncio.to_thread(self._lib.parent.mkdir, 0o711, True, True)
                await asyncio.to_thread(stage, self._lib)
        return self._lib

    def _add_secret(
        self,
        name: str,
        mount: MountOptions,
        secrets: Mapping[str, str],
        mounts: list[BindMount],
        env: dict[str, str],
        stack: contextlib.AsyncExitStack,
    ) -> None:
        if mount.id not in secrets:
            if mount.is_required:
                raise InvalidError(
                    f"secret {mount.id}: not found",
                    hint=f"hostctl build --secret id={mount.id},src=…",
                )
            return
        try:
            data = base64.b64decode(secrets[mount.id], validate=True)
        except binascii.Error as error:
            raise InvalidError(f"secret {mount.id} is no base64") from error
        if mount.variable:
            env[mount.variable] = data.decode("utf-8", "surrogateescape")
        if not mount.target:
            return
        # In the run directory, which is memory: a secret never reaches the disk.
        path = self._secrets_dir / name
        path.parent.mkdir(mode=0o711, parents=True, exist_ok=True)
        stack.callback(path.unlink, missing_ok=True)
        path.touch(mode=0o600)
        path.write_bytes(data)
        path.chmod(_SECRET_MODE if mount.mode is None else mount.mode)
        shutil.chown(path, mount.uid, mount.gid)
        mounts.append(BindMount(source=path, target=mount.target))

    async def _bind(self, name: str, image: ImageId, stack: contextlib.AsyncExitStack) -> Path:
        root = await self._fs.mount_rootfs(name, [image])
        stack.push_async_callback(self._fs.unmount_rootfs, root)
        return root.path / "files"
