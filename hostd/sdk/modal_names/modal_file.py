"""The object that ``Sandbox.open`` returns under the name ``modal``."""

from __future__ import annotations

from typing import TYPE_CHECKING

from hostd.sdk.twin import Both

if TYPE_CHECKING:
    from collections.abc import Iterator
    from typing import IO, Any

_AWAITABLE = frozenset(["close", "flush", "read", "readline", "readlines", "seek", "write"])


class FileIO:
    """An open file of a sandbox whose methods can also be awaited: ``await file.read.aio()``."""

    def __init__(self, file: IO[Any]) -> None:
        self._file = file
        # Create the file at once, so that a path that cannot be written fails in ``open``.
        # Programs written for Modal expect the error there, and often suppress those of ``close``.
        file.flush()

    def __class_getitem__(cls, _: object) -> type:
        return cls

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):
            raise AttributeError(name)
        found = getattr(self._file, name)
        return Both(found) if name in _AWAITABLE else found

    def __iter__(self) -> Iterator[Any]:
        yield from iter(self._file.readline, self._file.read(0))

    def __next__(self) -> Any:
        return next(self._file)

    def __enter__(self) -> FileIO:
        return self

    def __exit__(self, *_: object) -> None:
        self._file.close()

    async def __aenter__(self) -> FileIO:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close.aio()
