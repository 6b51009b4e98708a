"""Git repositories that ADD names, as trees.

The host's git fetches one commit into a directory that is thrown away, and ``git archive`` gives
its files as a stream that is unpacked like any archive: nothing of a repository is ever checked
out, so no link, hook, filter or name in it can reach a file of the host. git reads no configuration
but ours. It talks only to addresses that build steps may reach, as every ADD does.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
import shutil
import ssl
import subprocess
import time
from collections.abc import Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from urllib.parse import urlsplit

from hostd.build.binding import source_of_tree
from hostd.build.compression import Pieces
from hostd.build.copying import RemoteSource, Source
from hostd.build.downloads import follow
from hostd.build.http import HTTPClient
from hostd.build.lines import problem
from hostd.build.site import CA_FILE, Site
from hostd.build.unpacking import ListingBudget, unpack_stream
from hostd.errors import Error, InvalidError, RegistryError
from hostd.fs import CAS, Tree, ingest_directory
from hostd.fs.saving.memory_account import DIRECTORY_BYTES, NAME_BYTES
from hostd.ids import new_id
from hostd.memory import PIECE_BYTES
from hostd.pool import budget
from hostd.shared.limits import IMAGE_LISTING_BYTES_MAX, IMAGE_NAMES_MAX

FETCH_TIMEOUT_S = 900.0
"""Of one repository; the largest ones take minutes."""
_ADVERTISEMENT = "/info/refs?service=git-upload-pack"
_COMMIT = re.compile(r"[0-9a-f]{4,64}")
_OPTIONS = (
    "protocol.allow=never", "protocol.https.allow=always", "protocol.http.allow=always",
    "http.followRedirects=false", "tar.umask=0022", "gc.auto=0", "fetch.fsckObjects=true",
)  # fmt: skip
_EVERYTHING = ("+refs/heads/*:refs/heads/*", "+refs/tags/*:refs/tags/*")


@dataclass(frozen=True, slots=True)
class Address:
    """``https://host/repo.git#ref:directory``."""

    url: str
    ref: str
    directory: str

    @classmethod
    def parse(cls, text: str) -> Address:
        """The parts of an address, as ADD has it."""
        url, _, fragment = text.partition("#")
        ref, _, directory = fragment.partition(":")
        return cls(url, ref or "HEAD", directory.strip("/"))


class Repositories:
    """Fetches repositories for all builds."""

    def __init__(self, cas: CAS, scratch: Path) -> None:
        self._cas = cas
        self._scratch = scratch

    async def source(self, wanted: RemoteSource, site: Site) -> Source:
        """The files of a commit; with ``.git`` if the instruction keeps it.

        Raises:
            DockerfileError: the repository, the commit or the directory cannot be had.
            StorageFullError: no space is left.
        """
        address = Address.parse(str(wanted.origin))
        own = self._scratch / new_id("git")
        try:
            async with asyncio.timeout(FETCH_TIMEOUT_S):
                url, environ = await _guarded(address.url, site)
                await asyncio.to_thread(own.mkdir, 0o700, parents=True)
                if CA_FILE in site.files:
                    (own / CA_FILE).write_bytes(_certificates(site))
                    environ["GIT_SSL_CAINFO"] = str(own / CA_FILE)
                git = _Git(own / "repository", environ)
                tree = await self._fetched(git, url, address, keeps_git=wanted.keeps_git)
        except TimeoutError:
            text = f"{address.url[:80]} did not arrive within {FETCH_TIMEOUT_S:.0f} s"
            raise _at(wanted, InvalidError(text)) from None
        except (InvalidError, RegistryError) as error:
            raise _at(wanted, error) from error
        finally:
            await asyncio.to_thread(shutil.rmtree, own, ignore_errors=True)
        return await asyncio.to_thread(_as_checked_out, source_of_tree("", tree))

    async def _fetched(self, git: _Git, url: str, address: Address, *, keeps_git: bool) -> Tree:
        await git("init", "--quiet", "--bare", "--template=")
        # What archives leave out or replace is for those who publish them.
        (git.directory / "info").mkdir()
        attributes = git.directory / "info" / "attributes"
        attributes.write_text("* -export-ignore -export-subst\n")
        commit = await _fetch_commit(git, url, address.ref)
        wanted, kind = f"{commit}:{address.directory}", ""
        with contextlib.suppress(InvalidError):
            kind = await git("cat-file", "-t", wanted)
        if kind != "tree":
            raise InvalidError(f"{address.directory} is no directory of {address.url[:80]}")
        tree = await asyncio.to_thread(self._unpacked, git, wanted if address.directory else commit)
        if keeps_git:
            attributes.unlink()
            await git("update-ref", "--no-deref", "HEAD", commit)
            await git("read-tree", commit)
            await git("config", "core.bare", "false")
            await git("config", "remote.origin.url", url)
            kept = await asyncio.to_thread(ingest_directory, git.directory, self._cas)
            tree.root.children[b".git"] = kept.root
        return tree

    def _unpacked(self, git: _Git, wanted: str) -> Tree:
        with git.begin("archive", "--format=tar", wanted) as process:
            stream = process.stdout
            assert stream is not None
            try:
                pieces = iter(lambda: stream.read(PIECE_BYTES), b"")
                tree = unpack_stream(Pieces(pieces), self._cas, budget=_listing_budget()).tree
            except BaseException:
                process.kill()
                raise
        if process.returncode != 0:
            raise InvalidError(f"git could not read {wanted}")
        return tree


def _listing_budget() -> ListingBudget:
    """Return the limits of an import, or lower ones if the daemon lacks the memory for those.

    A repository of a few kilobytes can name one directory millions of times.
    """
    memory_bytes = budget.task_bytes_max()
    return ListingBudget(
        names_max=min(IMAGE_NAMES_MAX, memory_bytes // (NAME_BYTES + DIRECTORY_BYTES)),
        bytes_max=min(IMAGE_LISTING_BYTES_MAX, memory_bytes // 4),
    )


class _Git:
    """The program git, for one repository."""

    def __init__(self, directory: Path, environ: Mapping[str, str]) -> None:
        self.directory = directory
        self._environ = {
            "PATH": os.environ.get("PATH", os.defpath),
            "GIT_DIR": str(directory),
            "GIT_CONFIG_NOSYSTEM": "1",
            "GIT_CONFIG_GLOBAL": os.devnull,
            "GIT_TERMINAL_PROMPT": "0",
            "LC_ALL": "C",
            **environ,
        }
        self._command = ["git", *(word for option in _OPTIONS for word in ("-c", option))]

    async def __call__(self, *args: str) -> str:
        """Run to the end; what it prints.

        Raises:
            InvalidError: it failed, or is not installed.
        """
        pipe = asyncio.subprocess.PIPE
        try:
            process = await asyncio.create_subprocess_exec(
                *self._command, *args, env=self._environ, stdout=pipe, stderr=pipe
            )
        except FileNotFoundError:
            raise InvalidError("this host has no git", hint="apt install git") from None
        try:
            out, err = await process.communicate()
        finally:
            with contextlib.suppress(ProcessLookupError):
                process.kill()
        if process.returncode != 0:
            lines = err.decode("utf-8", "replace").strip().splitlines()
            raise InvalidError(lines[-1][:500] if lines else f"git {args[0]} failed")
        return out.decode("utf-8", "replace").strip()

    def begin(self, *args: str) -> subprocess.Popen[bytes]:
        """Start it for somebody who reads what it prints."""
        return subprocess.Popen(
            [*self._command, *args],
            env=self._environ,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
        )


async def _fetch_commit(git: _Git, url: str, ref: str) -> str:
    """Fetch as little as the server allows; the full name of the commit."""
    try:
        await git("fetch", "--quiet", "--depth=1", "--no-tags", "--", url, ref)
        return await git("rev-parse", "--verify", "FETCH_HEAD^{commit}")
    except InvalidError as error:
        # A plain file server knows no depth, and few servers know abbreviated commits.
        if "shallow" not in error.text and not _COMMIT.fullmatch(ref):
            raise
    await git("fetch", "--quiet", "--", url, "HEAD", *_EVERYTHING)
    name = "FETCH_HEAD" if ref == "HEAD" else ref
    return await git("rev-parse", "--verify", "--end-of-options", f"{name}^{{commit}}")


async def _guarded(url: str, site: Site) -> tuple[str, dict[str, str]]:
    """Where a repository is behind redirects, and the settings with which git goes only there."""
    async with HTTPClient(site, is_guarded=True) as client:
        final, _ = await follow(client, url.rstrip("/") + _ADVERTISEMENT, {})
        url = final.removesuffix(_ADVERTISEMENT)
        addresses = await client.addresses(url)
    environ = {name: value for name, value in site.env.items() if name.lower().endswith("_proxy")}
    if addresses:
        parts = urlsplit(url)
        port = parts.port or (443 if parts.scheme == "https" else 80)
        environ["GIT_CONFIG_COUNT"] = "1"
        environ["GIT_CONFIG_KEY_0"] = "http.curloptResolve"
        environ["GIT_CONFIG_VALUE_0"] = f"{parts.hostname}:{port}:{','.join(addresses)}"
    return url, environ


def _as_checked_out(source: Source) -> Source:
    """Give the files the present time, as git does. A commit may be older than the last build."""
    now_ns = time.time_ns()
    entries = (
        replace(entry, node=entry.node and entry.node.replace(mtime_ns=now_ns))
        for entry in source.entries
    )
    return replace(source, entries=tuple(entries), mtime_ns=now_ns)


def _certificates(site: Site) -> bytes:
    """Those of this host and those of the site."""
    known = ssl.get_default_verify_paths().cafile
    return (Path(known).read_bytes() if known else b"") + b"\n" + site.files[CA_FILE]


def _at(wanted: RemoteSource, error: Error) -> InvalidError:
    line, column = wanted.position
    return problem(error.text, line=line, column=column, hint=error.hint)
