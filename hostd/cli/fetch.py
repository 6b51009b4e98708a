"""hostctl fetch: a repository of the Hugging Face hub, into the volume model-cache.

This machine downloads, so hosts need neither the internet nor the token. The layout is that of
huggingface_hub's cache without symbolic links: the content store keeps equal files once anyway.
Each file is a commit and an unfinished one stays in TMPDIR, so a fetch that broke off goes on where
it was; the ref is written last.
"""

from __future__ import annotations

import io
import re
import sys
from fnmatch import fnmatchcase
from typing import TYPE_CHECKING

import click

from hostd.cli.group import Command
from hostd.cli.objects import environment_option
from hostd.cli.output import print_record
from hostd.cli.progress import progress
from hostd.cli.settings import Settings
from hostd.cli.units import plain
from hostd.cli.volumes.private_volume import private_volume, user_name
from hostd.errors import InvalidError, NotFoundError, PermissionDeniedError
from hostd.sdk.volumes import MODEL_CACHE, Volume

if TYPE_CHECKING:
    from hostd.cli.hub import File, Repository

WORD = r"\w[\w.-]*"
SOURCE = re.compile(rf"hf:(datasets/)?({WORD}(?:/{WORD})?)(?:@({WORD}(?:/{WORD})*))?", re.ASCII)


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

    If the hosts can reach the hub, containers find it without any setup. If they cannot, mount the
    volume model-cache at /root/.cache/huggingface/hub and set HF_HUB_OFFLINE=1. hf auth login or
    HF_TOKEN opens private repositories, HF_ENDPOINT names a mirror. A gated or private repository
    goes into a volume that only you can read.
    """
    from hostd.sdk.volume_upload import BatchUpload

    found = SOURCE.fullmatch(source)
    if found is None:
        raise InvalidError(f"{source!r:.80} names no repository", hint="hf:ORG/NAME[@REVISION]")
    kind, name, revision = "dataset" if found[1] else "model", found[2], found[3] or "main"
    repository = _open(name, kind, revision)
    commit = repository.commit
    files = [f for f in repository.files if _matches(f, include or ("*",))]
    files = [f for f in files if not _matches(f, exclude)]
    if not files:
        raise NotFoundError(f"{source} has no such files", hint="check --include and --exclude")
    if repository.may_need_token:
        volume = _private_cache(settings, environment)
    else:
        volume = Volume.model_cache(environment_name=environment, client=settings.client())
    home = f"{kind}s--{name.replace('/', '--')}"
    snapshot = f"{home}/snapshots/{commit}"
    present, shown = _paths(volume, snapshot), progress(settings)
    with shown.shown():
        for file in files:
            if (target := f"{snapshot}/{file.path}") not in present:
                shown.say(f"fetching {plain(file.path)}")
                batch = BatchUpload(volume, force=True, observer=shown)
                with repository.downloaded(file) as local, batch:
                    batch.put_file(str(local), target, mode=0o644)
    if revision != commit:
        with volume.batch_upload(force=True) as batch:
            batch.put_file(io.BytesIO(commit.encode()), f"{home}/refs/{revision}")
    record = {"id": commit, "volume": volume.name, "path": snapshot, "files": len(files)}
    print_record(settings, record, list(record.items()))


def _private_cache(settings: Settings, environment: str) -> Volume:
    """Return the user's own model cache, or a second one if others can read that."""
    user = user_name(settings)
    try:
        return private_volume(settings, MODEL_CACHE, environment, user)
    except PermissionDeniedError:
        name = f"{MODEL_CACHE}-{re.sub(r'[^A-Za-z0-9]+', '-', user)[:50].strip('-')}"
        return private_volume(settings, name, environment, user)


def _matches(file: File, patterns: tuple[str, ...]) -> bool:
    return any(fnmatchcase(file.path, pattern) for pattern in patterns)


def _paths(volume: Volume, directory: str) -> set[str]:
    try:
        return {entry.path for entry in volume.iterdir(directory)}
    except FileNotFoundError:
        return set()


def _open(name: str, kind: str, revision: str) -> Repository:
    try:
        from hostd.cli.hub import Repository
    except ImportError as error:
        raise InvalidError(
            f"hostctl fetch needs the package huggingface_hub: {error}",
            hint=f"{sys.executable} -m pip install --upgrade huggingface_hub",
        ) from error
    return Repository(name, kind=kind, revision=revision)
