"""The file ``<run>/ct/<id>/container``, where releases before 0.3.0 save a function's container."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Collection
from pathlib import Path

import msgspec

from hostd.agent.functions import survivors
from hostd.agent.functions.function_spec import held_by
from hostd.ids import ContainerId
from hostd.model import FunctionDefinition
from hostd.runtime.adoption import KeptContainer
from hostd.runtime.notes import read_note
from hostd.runtime.patience import boot_id


class _Earlier(msgspec.Struct, frozen=True, kw_only=True):
    container: KeptContainer
    function: FunctionDefinition
    gpus: list[str]
    lib: str
    template: KeptContainer | None = None


def link(saved: Path, directory: Path) -> None:
    """Let a daemon of such a release find a saved state, in case the upgrade is taken back."""
    with contextlib.suppress(OSError):  # The container then ends with that step back.
        os.link(saved, directory / "container")


def read(run_dir: Path, known: Collection[str]) -> list[survivors.Survivor]:
    """Return the containers that only such a daemon has saved. Blocks on the file system."""
    paths = sorted((run_dir / "ct").glob("*/container"))
    found = (read_note(path, _Earlier) for path in paths if path.parent.name not in known)
    return [
        survivors.Survivor(
            boot_id=boot_id(),
            held=held_by(ContainerId(each.container.id), each.function, each.gpus),
            **msgspec.structs.asdict(each),
        )
        for each in found
        if each is not None
    ]
