"""Tells by their names which of a job's files may be checkpoints. Pure.

Trainers name their checkpoints as they like, so every file counts unless it is known to be a log, a
table of metrics, a picture, code or a copy of the settings. A temporary or hidden file, or one
that is named like a table of results, counts only if its path also suggests a checkpoint.
"""

from __future__ import annotations

import re
import stat
from collections.abc import Iterator
from typing import Final

from hostd.fs.saving.merging import content_key, files_in
from hostd.fs.tree import Node, Tree
from hostd.jobs.elsewhere import is_temporary
from hostd.jobs.input_changes import KEPT_AT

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
    if _LOG.search(path) or _NO_STATE.search(path) or path.startswith(KEPT_AT.encode()):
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


def replaced_files(earlier: Tree, present: Tree) -> Iterator[bytes]:
    """Yield the paths of the files that were overwritten or deleted, but not of grown logs."""
    for path, old in files_in(earlier.root):
        new = present.lookup(path)
        has_grown = new is not None and new.size > old.size and _LOG.search(path)
        is_result = stat.S_ISREG(old.mode) and old.size and not path.endswith(b".pyc")
        if is_result and content_key(new) != content_key(old) and not has_grown:
            yield path
