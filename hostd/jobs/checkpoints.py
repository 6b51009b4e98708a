"""Tells by their names which of a job's files may be checkpoints. Pure.

Trainers name their checkpoints as they like, so every file counts unless it is known to be a log, a
table of metrics, a picture, code or a copy of the settings. A temporary or hidden file, or one
that is named like a table of results, counts only if its path also suggests a checkpoint.
"""

from __future__ import annotations

import re
import stat
from collections.abc import Iterable, Iterator
from typing import Final

from hostd.fs.saving.merging import content_key, files_in
from hostd.fs.tree import Node, Tree
from hostd.jobs.elsewhere import SHARED_MEMORY_COPY, is_temporary
from hostd.jobs.input_changes import KEPT_AT

SAME_MOMENT_NS: Final = 1_000_000_000
"""A program writes its other files within about this time of the checkpoint that they go with."""

_NOT_RESTORED: Final = KEPT_AT.encode(), SHARED_MEMORY_COPY.encode()
"""The next attempt does not find these files where they were written."""
_LOG: Final = re.compile(
    rb"\.(log(\.\d+)?|out|err|csv|tsv|jsonl|ndjson|wandb|pyc|lock|pid)$"
    rb"|tfevents[^/]*$|/(std(out|err)|([^/]*[_.-])?logs?([_.-][^/]*\.txt|\.txt)?)$"
    rb"|/mlruns/(?!.*/artifacts/)|/(mlflow\.db|\.aim/.*)$",
    re.IGNORECASE,
)
_NO_STATE: Final = re.compile(
    rb"\.(png|jpe?g|gif|svg|pdf|html|mp4|wav|md|py|sh|patch|diff|tmp|cache)$|/\.gitignore$"
    rb"|\.(c|cc|cpp|cu|h|hpp|o|so|js|ipynb|rst)$",
    re.IGNORECASE,
)
_TEXT: Final = re.compile(rb"\.(json|ya?ml|txt|toml|ini|cfg|conf)$", re.IGNORECASE)
_OF_PROGRESS: Final = re.compile(
    rb"(ckpt|checkpoint|state|step|epoch|resume|progress|last|latest|snapshot)[^/]*$"
    rb"|(model|weights)[_.-]?\d*\.(json|txt)$",
    re.IGNORECASE,
)
_OF_RESULTS: Final = re.compile(
    rb"\.(parquet|arrow|feather|xlsx?|xml|db|sqlite3?|(csv|tsv|jsonl|ndjson|txt|log)\.(gz|zst|xz|bz2))"
    rb"(-wal|-shm|-journal)?$"
    rb"|/([^/]*[_.-])?(answers|generations|metrics|outputs?|preds|predictions|results?|rows|scores)"
    rb"([_.-][^/]*)?$",
    re.IGNORECASE,
)
_OF_MODELS: Final = re.compile(
    rb"ckpt|checkpoint|\.(pth?|safetensors|keras|h5|msgpack|distcp)$"
    rb"|(model|weights|optim)[^/]*\.(bin|pkl|pickle|npz|joblib|zip)$",
    re.IGNORECASE,
)


def may_be_checkpoint(path: bytes) -> bool:
    """Return whether a program could continue from the file at an absolute path."""
    if _LOG.search(path) or _NO_STATE.search(path) or path.startswith(_NOT_RESTORED):
        return False
    if is_temporary(path) or b"/." in path or _OF_RESULTS.search(path):
        return bool(
            _OF_PROGRESS.search(path) or (_OF_MODELS.search(path) and not _TEXT.search(path))
        )
    return not _TEXT.search(path) or bool(_OF_PROGRESS.search(path))


def is_named_as_checkpoint(path: bytes) -> bool:
    """Return whether a path says that its file is a checkpoint or a model, and no setting."""
    return bool(_OF_MODELS.search(path)) and may_be_checkpoint(path) and not _TEXT.search(path)


def has_checkpoint(layer: Node, *, since_ns: int = 0) -> bool:
    """Return whether a layer, or an update of one, has such a file from a time on."""
    return any(
        stat.S_ISREG(node.mode) and node.size and may_be_checkpoint(path)
        for path, node in files_in(layer)
        if node.mtime_ns >= since_ns
    )


def keeps_up_with_work(files: Iterable[tuple[bytes, Node]], *, began_ns: int) -> bool:
    """Return whether an attempt's checkpoints have followed its work, so that it may resume.

    A program that resumes saves again and again, so less work follows its last checkpoint than has
    led to it. A file that was written once at the start, such as a fitted scaler, fails that test.
    So does a file that is not named as a checkpoint, once results have been written after it.

    Args:
        began_ns: when the attempt began, or 0 if that is unknown.
    """
    checkpoint_ns = written_ns = results_ns = 0
    is_named = False
    for path, node in files:
        if not (stat.S_ISREG(node.mode) and node.size):
            continue
        written_ns = max(written_ns, node.mtime_ns)
        if may_be_checkpoint(path):
            checkpoint_ns = max(checkpoint_ns, node.mtime_ns, 1)
            is_named = is_named or bool(_OF_MODELS.search(path) or _OF_PROGRESS.search(path))
        elif _OF_RESULTS.search(path):
            results_ns = max(results_ns, node.mtime_ns)
    if not checkpoint_ns or (not is_named and results_ns > checkpoint_ns + SAME_MOMENT_NS):
        return False
    return written_ns - checkpoint_ns <= max(checkpoint_ns - began_ns, 0) + SAME_MOMENT_NS


def replaced_files(earlier: Tree, present: Tree) -> Iterator[bytes]:
    """Yield the paths of the files that were overwritten or deleted, but not of grown logs."""
    for path, old in files_in(earlier.root):
        new = present.lookup(path)
        has_grown = new is not None and new.size > old.size and _LOG.search(path)
        is_result = stat.S_ISREG(old.mode) and old.size and not path.endswith(b".pyc")
        if is_result and content_key(new) != content_key(old) and not has_grown:
            yield path
