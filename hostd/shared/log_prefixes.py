"""Says whose a line is, in a log that several tasks, ranks or functions have written."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any


def prefix(
    line: Mapping[str, Any], *, task: bool, rank: bool = True, function: bool = False
) -> str:
    """What stands before a line: ``[7] `` for task 7 of an array, ``[rank 2] `` in a gang.

    With ``function``, the name of the line's function comes first, as in ``[train, rank 2] ``.
    """
    parts = [line["function"]] if function and "function" in line else []
    parts += [str(line["input"])] if task and line.get("input") is not None else []
    parts += [f"rank {line['rank']}"] if rank and "rank" in line else []
    return f"[{', '.join(parts)}] " if parts else ""
