"""Reads the small configuration files in which the submitted code of runs differs."""

from __future__ import annotations

import asyncio
import os
import re
import stat
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, field
from itertools import islice
from typing import Final

from hostd.control.results.run import Run
from hostd.control.results.settings_text import settings_in
from hostd.errors import InvalidError
from hostd.fs import FileSystem, ImageStore, Node
from hostd.fs.versions.compare import content_digest
from hostd.fs.versions.patching import view_of
from hostd.idle.caches import ExpiringCache
from hostd.ids import Digest, ImageId
from hostd.runner.text_decoding import decode

FILE_BYTES_MAX: Final = 32 << 10
FILES_MAX: Final = 10
ENTRIES_MAX: Final = 2_000
"""So many names of a layer are looked at, beginning with those nearest to the job's directory."""
DIRECTORY_ENTRIES_MAX: Final = 300
CODES_MAX: Final = 100
_SETTINGS = re.compile(r"(?i)\.(?:ya?ml|json|toml|ini|cfg|conf|gin)$|(?:config|hparams).*\.py$")
_SOURCE = re.compile(r"\.(?:py|sh|R|jl|cu|cpp)$")
_SKIPPED = re.compile(rb"\..*|__pycache__|site-packages|node_modules|wandb|outputs|multirun")
_Code = tuple[tuple[ImageId, ...], str, tuple[str, ...]]
"""The layers above a job's image, its directory, and the paths that the caller may not see."""


@dataclass(frozen=True)
class SettingsFiles:
    """Compares the files that jobs were submitted with."""

    images: ImageStore
    fs: FileSystem
    _listings: ExpiringCache[_Code, dict[str, Node]] = field(default_factory=ExpiringCache)

    async def fill(self, runs: Sequence[Run], notes: set[str]) -> None:
        """Give runs their ``settings``. Raises Error or OSError."""
        codes = list(dict.fromkeys(map(_code_of, runs)))
        if len(codes) > CODES_MAX:
            notes.add(f"files are not compared among more than {CODES_MAX} versions of the code")
        if not 1 < len(codes) <= CODES_MAX:
            return
        listings = {code: await self._listing(code) for code in codes}
        changed = await asyncio.to_thread(_changed, list(listings.values()))
        large = {
            p for e in listings.values() for p in changed if p in e and e[p].size > FILE_BYTES_MAX
        }
        paths = [each for each in changed if _SETTINGS.search(each) and each not in large][
            :FILES_MAX
        ]
        if others := [each for each in changed if each not in paths]:
            notes.add(f"the runs also differ in {', '.join(others):.200}: see hostctl job diff")
        parsed: dict[Digest, dict[str, str]] = {}
        settings: dict[_Code, dict[str, str]] = {code: {} for code in codes}
        for code, files in listings.items():
            for path in (each for each in paths if each in files):
                digest = content_digest(files[path])
                if digest not in parsed:
                    parsed[digest] = await self._read(path, files[path], notes)
                settings[code] |= {f"{path}:{key}": text for key, text in parsed[digest].items()}
        for run in runs:
            run.settings = settings[_code_of(run)]

    async def _read(self, path: str, node: Node, notes: set[str]) -> dict[str, str]:
        data = node.inline or b""
        if node.digest is not None:
            data = b"".join([part async for part in self.fs.reader.file(node)])
        try:
            text = decode(data, path)
        except InvalidError as error:
            notes.add(f"the settings in a file are not compared: {error.text}")
            return {}
        return await asyncio.to_thread(settings_in, text)

    async def _listing(self, code: _Code) -> dict[str, Node]:
        if (files := self._listings.get(code)) is None:
            layers, directory, hidden = code
            files = {}
            for layer in reversed(layers):
                await self.fs.have_index(layer)
                await asyncio.to_thread(self._add_layer, files, layer, directory)
            withheld = tuple(f"{each}/" for each in hidden)
            files = {p: e for p, e in files.items() if not f"{directory}/{p}/".startswith(withheld)}
            if len(self._listings) >= CODES_MAX:
                del self._listings[next(iter(self._listings))]
        self._listings[code] = files  # This also keeps a known listing from expiring.
        return files

    def _add_layer(self, files: dict[str, Node], layer: ImageId, directory: str) -> None:
        top = view_of(self.images, layer).tree.lookup(os.fsencode(directory))
        waiting = deque([("", top)] if top is not None and top.is_dir else [])
        left = ENTRIES_MAX
        while waiting and left > 0:
            prefix, parent = waiting.popleft()
            for name in islice(parent.children, DIRECTORY_ENTRIES_MAX):
                left -= 1
                node = parent.children[name]
                path = prefix + name.decode(errors="replace")
                if _SKIPPED.fullmatch(name):
                    continue
                if node.is_dir:
                    waiting.append((f"{path}/", node))
                elif not stat.S_ISREG(node.mode):
                    files.pop(path, None)
                elif _SETTINGS.search(path) or _SOURCE.search(path):
                    files[path] = node


def _code_of(run: Run) -> _Code:
    program, is_owner = run.row.program, run.shows_variables
    return tuple(run.row.layers[:-1]), program.directory, () if is_owner else program.ignored_by_git


def _changed(listings: Sequence[dict[str, Node]]) -> list[str]:
    """Return the paths that have several contents. A file that was only added has one."""
    contents: dict[str, set[Digest]] = {}
    for files in listings:
        for path, node in files.items():
            contents.setdefault(path, set()).add(content_digest(node))
    return [path for path, digests in contents.items() if len(digests) > 1]
