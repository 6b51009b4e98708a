"""hostctl fetch: a repository of the Hugging Face hub, into the volume that all hosts share.

This machine downloads, so hosts need neither the internet nor the token. The layout is that of
huggingface_hub's cache without symbolic links: the content store keeps equal files once anyway.
Each file is a commit, so a fetch that broke off goes on where it was; the ref is written last.
"""

from __future__ import annotations

import hashlib
import io
import json
import re
import tempfile
from fnmatch import fnmatchcase
from typing import NamedTuple
from urllib.parse import quote

import click

from hostd.cli.group import Command
from hostd.cli.objects import environment_option
from hostd.cli.output import print_record
from hostd.cli.progress import progress
from hostd.cli.settings import Settings
from hostd.cli.units import plain
from hostd.errors import ConnectionError, InvalidError, NotFoundError
from hostd.sdk.volumes import Volume

WORD = r"\w[\w.-]*"
SOURCE = re.compile(rf"hf:(datasets/)?({WORD}(?:/{WORD})?)(?:@({WORD}(?:/{WORD})*))?", re.ASCII)


class File(NamedTuple):
    """As the hub lists it."""

    path: str
    size_bytes: int | None
    """Not every mirror tells it."""
    sha256: str | None
    """Told of large files only."""


@click.command(cls=Command)
@click.argument("source", metavar="hf:[datasets/]ORG/NAME[@REVISION]")
@click.option("--include", multiple=True, metavar="GLOB", help="Only these files; repeatable.")
@click.option("--exclude", multiple=True, metavar="GLOB", help="Not these files; repeatable.")
@environment_option
@click.pass_obj
def command(
    settings: Settings,
    source: str,
    include: tuple[str, ...],
    exclude: tuple[str, ...],
    environment: str,
) -> None:
    """Put a model or data set of Hugging Face into the model cache.

    Functions find it with volumes={"/root/.cache/huggingface/hub": hostd.Volume.model_cache()}.
    HF_TOKEN opens private repositories, HF_ENDPOINT names a mirror.
    """
    found = SOURCE.fullmatch(source)
    if found is None:
        raise InvalidError(f"{source!r:.80} names no repository", hint="hf:ORG/NAME[@REVISION]")
    prefix, name, revision = found[1] or "", found[2], found[3] or "main"
    kind = "datasets" if prefix else "models"
    commit, files = _listing(f"api/{kind}/{name}/revision/{quote(revision, safe='')}?blobs=true")
    files = [f for f in files if _matches(f, include or ("*",)) and not _matches(f, exclude)]
    if not files:
        raise NotFoundError(f"{source} has no such files", hint="check --include and --exclude")
    volume = Volume.model_cache(environment_name=environment, client=settings.client())
    home = f"{kind}--{name.replace('/', '--')}"
    snapshot = f"{home}/snapshots/{commit}"
    present, shown = _paths(volume, snapshot), progress(settings)
    with shown.shown():
        for file in files:
            if (target := f"{snapshot}/{file.path}") not in present:
                shown.say(f"fetching {plain(file.path)}")
                _copy(file, f"{prefix}{name}/resolve/{commit}/{quote(file.path)}", volume, target)
    if revision != commit:
        with volume.batch_upload(force=True) as batch:
            batch.put_file(io.BytesIO(commit.encode()), f"{home}/refs/{revision}")
    record = {"id": commit, "volume": volume.name, "path": snapshot, "files": len(files)}
    print_record(settings, record, list(record.items()))


def _matches(file: File, patterns: tuple[str, ...]) -> bool:
    return any(fnmatchcase(file.path, pattern) for pattern in patterns)


def _paths(volume: Volume, directory: str) -> set[str]:
    try:
        return {entry.path for entry in volume.iterdir(directory)}
    except FileNotFoundError:
        return set()


def _listing(path: str) -> tuple[str, list[File]]:
    """The commit that a revision means, and its files."""
    from hostd.cli.hub import download

    text = b"".join(download(path))
    try:
        told = json.loads(text)
        return bytes.fromhex(told["sha"]).hex(), [
            File(str(each["rfilename"]), each.get("size"), (each.get("lfs") or {}).get("sha256"))
            for each in told["siblings"]
        ]
    except (ValueError, KeyError, TypeError) as error:
        raise ConnectionError(
            f"the hub's list of files cannot be read: {error!r:.80}", hint="check HF_ENDPOINT"
        ) from error


def _copy(file: File, path: str, volume: Volume, target: str) -> None:
    from hostd.cli.hub import download

    digest = hashlib.sha256()
    with tempfile.NamedTemporaryFile(prefix="hostd-fetch-") as local:
        for piece in download(path):
            local.write(piece)
            digest.update(piece)
        local.flush()
        is_whole = file.size_bytes in (None, local.tell())
        if not is_whole or file.sha256 not in (None, digest.hexdigest()):
            raise ConnectionError(f"{file.path!r} arrived damaged", hint="run the command again")
        with volume.batch_upload(force=True) as batch:
            batch.put_file(local.name, target, mode=0o644)
