"""Decides which files a container may get as links, and which it needs as ordinary files.

A linked file is read-only. So only formats that libraries never change in place are linked: DuckDB,
LMDB and ``numpy.memmap`` open their files for writing, and people edit a tokenizer's JSON.

ONNX Runtime loads a graph's external data only from the directory in which the graph really lies.
One of the two as a link and the other as a download would be apart, so neither is ever linked.
External data can have any name, so the repository's listing tells which files may be such data.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import PurePosixPath
from typing import Final

import msgspec

from hostd.caches.answers import Answers
from hostd.caches.hub import HubFile
from hostd.errors import ConnectionError

LINKED_BYTES_MIN: Final = 1 << 20
"""A smaller file is copied, which is as quick and lets a program change it."""
SELF_CONTAINED: Final = (
    *(".safetensors", ".gguf", ".pt", ".pth", ".ckpt", ".msgpack", ".keras", ".nemo", ".distcp"),
    *(".parquet", ".arrow", ".npz", ".pkl", ".tfrecord", ".tar", ".zip", ".gz", ".tgz", ".zst"),
    *(".xz", ".bz2", ".mp4", ".mp3", ".wav", ".flac", ".jpg", ".png"),
)
"""Weights, tables, archives and media. They are only read, and are no data of an ONNX graph."""
OTHER_WEIGHTS: Final = (".bin", ".h5", "")
"""A model's files with these suffixes are weights. A data set's may be anything."""
COMMITS_MAX: Final = 1_000


class _File(msgspec.Struct):
    rfilename: str


class _Summary(msgspec.Struct):
    siblings: list[_File]


@dataclass
class LinkRules:
    """Remembers in which directories the recent commits have ONNX graphs."""

    answers: Answers
    _graphs: dict[str, tuple[str, ...]] = field(default_factory=dict)

    async def may_link(self, file: HubFile, credentials: Mapping[str, str]) -> bool:
        """Return whether a link is as good as the file. When the hub does not tell, it is not."""
        if file.size_bytes < LINKED_BYTES_MIN or "onnx" in file.name.lower():
            return False
        if (suffix := PurePosixPath(file.name).suffix) in SELF_CONTAINED:
            return True
        if suffix not in OTHER_WEIGHTS or not file.folder.startswith("models--"):
            return False
        repository = file.path.partition(f"/resolve/{file.commit}/")[0]
        path = f"/api/models{repository}/revision/{file.commit}"
        if (directories := self._graphs.get(path)) is None:
            try:
                answer = await self.answers.ask(path, credentials)
                directories = await asyncio.to_thread(_directories_with_graphs, answer.body)
            except ConnectionError, msgspec.DecodeError:
                return False
            self._graphs[path] = directories
            if len(self._graphs) > COMMITS_MAX:
                del self._graphs[next(iter(self._graphs))]
        return not file.name.startswith(directories)


def _directories_with_graphs(summary: bytes) -> tuple[str, ...]:
    names = (each.rfilename for each in msgspec.json.decode(summary, type=_Summary).siblings)
    return tuple({each[: each.rfind("/") + 1] for each in names if each.lower().endswith(".onnx")})
