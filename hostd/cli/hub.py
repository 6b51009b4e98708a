"""Lists and downloads the files of a repository on the Hugging Face hub, with huggingface_hub.

Imported when it is needed: the library is slow to load, and reads its settings (HF_ENDPOINT,
HF_HOME) when it is.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import re
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any, BinaryIO, NamedTuple

import huggingface_hub
from huggingface_hub import constants, errors
from huggingface_hub.file_download import http_get
from huggingface_hub.hf_api import RepoFile
from huggingface_hub.utils import build_hf_headers, disable_progress_bars  # type: ignore[attr-defined]  # documented names

from hostd.errors import ConflictError, ConnectionError, InvalidError, NotFoundError
from hostd.sdk.platform.files import open_locked
from hostd.sdk.platform.users import user_id

SILENT_S_MAX = 120.0
"""A mirror may have to fetch a file before it sends the first byte."""
SUMMARY_FILES_MAX = 1_000
"""Up to so many, the files in a repository's summary are all of them."""
READ_BYTES = 1 << 20
_AGAIN = "the same command goes on where it was"


class File(NamedTuple):
    """A file as the hub lists it."""

    path: str
    size_bytes: int | None
    """Not every mirror tells it."""
    sha256: str | None
    """Told of large files only."""


class Repository:
    """One commit of a model or data set, with all of its files.

    Raises:
        NotFoundError: the hub does not have it, or does not show it to this user.
        ConnectionError: the hub cannot be asked, or its answer cannot be read.
    """

    def __init__(self, name: str, *, kind: str, revision: str) -> None:
        self._name, self._kind = name, kind
        disable_progress_bars()
        _bound_waits()
        api = huggingface_hub.HfApi()
        with _translated(f"{name}@{revision}"):
            summary: Any = api.repo_info(name, repo_type=kind, revision=revision)
            self.commit = str(summary.sha)
            if not re.fullmatch(r"[0-9a-f]{40,64}", self.commit):
                raise ValueError(f"the commit is {self.commit!r:.80}")
            # A mirror may not say whether a repository is open to all.
            is_open = summary.private is False and summary.gated is False
            self.may_need_token = not is_open and huggingface_hub.get_token() is not None
            self.files = self._list(api, revision, len(summary.siblings or ()))
            for file in self.files:
                if {"", ".", ".."} & set(file.path.split("/")):
                    raise ValueError(f"it lists the file {file.path!r:.80}")

    def _list(self, api: huggingface_hub.HfApi, revision: str, summarised: int) -> list[File]:
        found: list[Any]
        try:
            tree = api.list_repo_tree(
                self._name, recursive=True, revision=self.commit, repo_type=self._kind
            )
            found = [each for each in tree if isinstance(each, RepoFile)]
        except errors.HfHubHTTPError as error:
            # Some mirrors have only the summary, which the hub cuts short for a large repository.
            if error.response.status_code != 404 or not 0 < summarised <= SUMMARY_FILES_MAX:
                raise
            summary: Any = api.repo_info(
                self._name, repo_type=self._kind, revision=revision, files_metadata=True
            )
            found = summary.siblings or []
        return [
            File(each.rfilename, each.size, getattr(each.lfs, "sha256", None)) for each in found
        ]

    @contextlib.contextmanager
    def downloaded(self, file: File) -> Iterator[Path]:
        """A checked copy of a file on this machine, which is deleted when the block has succeeded.

        What has arrived stays when anything fails, and the next call goes on behind it.

        Raises:
            ConnectionError: the download broke off, or the file arrived damaged.
            ConflictError: another process downloads the same file.
        """
        name = f"{self._kind} {self._name} {self.commit} {file.path}"
        path = _download_directory() / hashlib.sha256(name.encode()).hexdigest()
        try:
            part = open_locked(path)
        except BlockingIOError:
            raise ConflictError(f"another hostctl fetch downloads {file.path!r}") from None
        with part:
            with _translated(file.path):
                self._download(file, part, path)
            if not _is_whole(file, path):
                path.unlink()
                raise ConnectionError(
                    f"{file.path!r} arrived damaged", hint="run the command again"
                )
            yield path
            path.unlink()

    def _download(self, file: File, part: BinaryIO, path: Path) -> None:
        where: dict[str, Any] = {"repo_type": self._kind, "revision": self.commit}
        have = part.seek(0, os.SEEK_END)
        if file.size_bytes is None or have > file.size_bytes:
            have = part.seek(part.truncate(0))
        if have != file.size_bytes and (file.size_bytes or 0) > constants.MAX_HTTP_DOWNLOAD_SIZE:
            # The hub sends such a file only by its own protocol, Xet.
            with tempfile.TemporaryDirectory(dir=path.parent) as folder:
                whole = huggingface_hub.hf_hub_download(
                    self._name, file.path, local_dir=folder, **where
                )
                path.unlink()  # Windows does not replace a file that is open.
                os.replace(whole, path)
            return
        # Not hf_hub_download: that drops what has arrived when the process ends.
        http_get(
            huggingface_hub.hf_hub_url(self._name, file.path, **where),
            part,
            resume_size=have,
            headers={**build_hf_headers(), "Accept-Encoding": "identity"},
            expected_size=file.size_bytes,
            displayed_filename=file.path,
        )
        part.flush()


def _is_whole(file: File, path: Path) -> bool:
    if file.size_bytes not in (None, path.stat().st_size):
        return False
    if file.sha256 is None:
        return True
    digest = hashlib.sha256()
    with path.open("rb") as content:
        while piece := content.read(READ_BYTES):
            digest.update(piece)
    return digest.hexdigest() == file.sha256


def _download_directory() -> Path:
    """This user's directory for unfinished downloads, in TMPDIR."""
    path = Path(tempfile.gettempdir()) / f"hostd-fetch-{user_id()}"
    path.mkdir(mode=0o700, exist_ok=True)
    if path.lstat().st_uid != user_id():
        raise ConflictError(f"{path} belongs to another user", hint="set TMPDIR to another place")
    return path


def _bound_waits() -> None:
    """Give each request of the library a limit on silence; its listings have none."""
    limit_s = max(SILENT_S_MAX, constants.HF_HUB_DOWNLOAD_TIMEOUT)

    def bound(request: Any) -> None:
        request.extensions["timeout"] = dict.fromkeys(("connect", "read", "write", "pool"), limit_s)

    usual: Any = huggingface_hub.get_session()
    if not hasattr(usual, "event_hooks"):  # Before 1.0 the library uses requests, not httpx.
        send = usual.send
        usual.send = lambda request, **options: send(request, **{**options, "timeout": limit_s})
        return
    hooks = {**usual.event_hooks, "request": [*usual.event_hooks["request"], bound]}
    huggingface_hub.set_client_factory(
        lambda: type(usual)(event_hooks=hooks, follow_redirects=True)
    )


@contextlib.contextmanager
def _translated(what: str) -> Iterator[None]:
    """Turns the library's errors into ours."""
    try:
        yield
    except errors.HfHubHTTPError as error:
        status = error.response.status_code
        text = f"{constants.ENDPOINT} answers with status {status} for {what}"
        if status in (401, 403, 404):
            hint = "check the name; a private or gated repository needs hf auth login or HF_TOKEN"
            raise NotFoundError(text, hint=hint) from error
        raise ConnectionError(text, hint="run the command again later") from error
    except errors.HFValidationError as error:
        raise InvalidError(str(error), hint="hf:ORG/NAME[@REVISION]") from error
    except (OSError, errors.HTTPError) as error:  # type: ignore[attr-defined]  # its HTTP client's
        raise ConnectionError(f"{what} cannot be fetched: {error}", hint=_AGAIN) from error
    except (ValueError, KeyError, TypeError, AttributeError) as error:
        raise ConnectionError(
            f"the hub's answer for {what} cannot be read: {error!r:.120}", hint="check HF_ENDPOINT"
        ) from error
