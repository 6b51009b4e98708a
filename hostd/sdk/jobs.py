"""Job: a command in the cluster's queue, as ``hostctl submit`` and ``hostctl job`` know it."""

from __future__ import annotations

import builtins
import os
import time as clock
import warnings
from typing import TYPE_CHECKING, Any, TypeVar

from hostd.errors import InvalidError, TimeoutError
from hostd.sdk.api import API, routes
from hostd.sdk.api.jobs import ENDED, details, details_steps, replay
from hostd.sdk.api.sharing import change_sharing
from hostd.sdk.arguments import checked_class
from hostd.sdk.client import Client
from hostd.sdk.objects import Shareable
from hostd.sdk.twin import both, both_static, both_static_waiting, both_waiting
from hostd.sdk.waiting import with_deadline

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from os import PathLike

    from typing_extensions import Unpack

    from hostd.sdk.api.request import Call
    from hostd.sdk.image import Image
    from hostd.sdk.logs import Logs
    from hostd.sdk.secrets import Secret
    from hostd.sdk.submission.job_files import Downloaded, JobFile
    from hostd.sdk.submission.job_update import JobChange
    from hostd.sdk.waiting import Steps

T = TypeVar("T")

WAIT_S = 50.0
"""Of one request; the host allows 55."""


@checked_class
class Job(Shareable):
    """A batch job, or one task of an array. It goes on without this process."""

    def __init__(self, object_id: str, *, client: Client | None = None) -> None:
        self.object_id = object_id
        """Give it to ``Job.from_id`` in any process."""
        self._client = client

    def _shared_thing(self) -> tuple[Client, str]:
        return self.client, self.object_id

    @property
    def client(self) -> Client:
        """Of the cluster that it runs on."""
        return self._client or Client.shared()

    @property
    def logs(self) -> Logs:
        """What it wrote, in all attempts."""
        from hostd.sdk.logs import Logs

        return Logs(self.object_id, self.client)

    def logs_of(self, rank: int) -> Logs:
        """What one rank of its gang wrote."""
        from hostd.sdk.logs import Logs

        return Logs(self.object_id, self.client, rank)

    @both_static_waiting
    def submit(  # noqa: PLR0913 - the options of hostctl submit
        *command: str,
        name: str | None = None,
        image: Image | str | None = None,
        pip: Sequence[str] = (),
        requirements: Sequence[PathLike[str] | str] = (),
        project: bool | None = None,
        no_project: bool | None = None,
        extra: Sequence[str] = (),
        python: str | None = None,
        apt: Sequence[str] = (),
        setup: Sequence[str] = (),
        build_ssh: bool | None = None,
        build_secrets: Sequence[str] = (),
        rebuild: bool | None = None,
        cpu: float | None = None,
        memory: int | str | None = None,
        gpu: int | str | None = None,
        gpu_memory: int | str | None = None,
        nodes: int | None = None,
        spread: bool | None = None,
        shared_dir: bool | None = None,
        no_shared_dir: bool | None = None,
        ends_with: str | None = None,
        network: str | None = None,
        rdma: bool | None = None,
        hosts: Sequence[str] = (),
        labels: Mapping[str, str] | None = None,
        cloud: str | None = None,
        time: float | str | None = None,
        begin: str | None = None,
        grace: float | str | None = None,
        signal: str | None = None,
        retries: int | None = None,
        resumable: bool | None = None,
        resume_args: Sequence[str] | str | None = None,
        array: str | None = None,
        each: Mapping[str, Sequence[object]] | PathLike[str] | str | None = None,
        score: str | None = None,
        dependency: str | None = None,
        inputs: Sequence[Job | str] | Mapping[str, Job | str] = (),
        schedule: str | None = None,
        allow_submit: bool | None = None,
        priority: int | None = None,
        work_class: str | None = None,
        hold: bool | None = None,
        workspace: str | None = None,
        entrypoint: bool | None = None,
        warm: bool | None = None,
        notify: Sequence[str] = (),
        env: Mapping[str, str] | None = None,
        secrets: Sequence[Secret] = (),
        volumes: Mapping[Any, Any] | None = None,
        gitignore: bool | None = None,
        no_files: bool | None = None,
        environment_name: str | None = None,
        client: Client | None = None,
    ) -> Steps[Job]:
        """Queue a command with the files of the current directory, like ``hostctl submit``.

        Keywords take the texts of that command's options, and win over the script's ``#HOSTD``
        lines. As numbers, ``time`` and ``grace`` are seconds and ``memory`` is MiB. ``image``,
        ``secrets`` and ``volumes`` are as for functions.

        Raises:
            InvalidError: an option is wrong, or a file cannot go along.
            Error: the cluster refuses the job, or its image cannot be built.
        """
        keywords = dict(locals())  # The table of options says what becomes of each.
        from hostd.sdk.attached import attached_fields
        from hostd.sdk.output import default_observer
        from hostd.sdk.submission.job_arguments import from_keywords, options_of
        from hostd.sdk.submission.job_draft import JobDraft
        from hostd.sdk.submission.job_script import find_script
        from hostd.sdk.submission.job_submit import submit

        if not command:
            raise InvalidError("Job.submit has no command", hint='Job.submit("python", "train.py")')
        given = {
            **attached_fields("Job.submit", secrets, volumes or {}),
            **from_keywords(keywords),
            "environment": environment_name or None,
        }
        script = find_script(command)
        draft = JobDraft(command, script, *options_of(given, script, _warn), _warn)
        submitted = yield from submit(client or Client.shared(), draft, default_observer())
        for note in submitted.notes:
            if note.startswith("warning: "):
                _warn(note.removeprefix("warning: "))
        return Job(submitted.id, client=client)

    @classmethod
    def from_id(cls, object_id: str, client: Client | None = None) -> Job:
        """The job with this id, or the task ``ID_INDEX`` of an array; asks nothing yet."""
        return cls(object_id, client=client)

    @both_static
    def list(
        *,
        mine: bool = False,
        user: str | None = None,
        name: str | None = None,
        ended: bool = False,
        limit: int = 1_000,
        client: Client | None = None,
    ) -> builtins.list[Job]:
        """Running jobs, then waiting ones in their order, then with ``ended`` the latest others.

        Warns if there are more than ``limit``.
        """
        request = routes.show_queue(
            mine=mine, owner=user, name=name, all=ended, limit=limit or None
        )
        found = API(client or Client.shared()).call(request, retry=True)
        if found["total"] > len(found["items"]):
            _warn(f"Job.list gives {len(found['items']):,} of {found['total']:,} jobs")
        return [Job(each["id"], client=client) for each in found["items"]]

    @both
    def info(self) -> dict[str, Any]:
        """All that ``hostctl job show --json`` prints."""
        return dict(details(self.client, self.object_id))

    @both
    def state(self) -> str:
        """``queued``, ``held``, ``running``, ``succeeded``, ``failed`` or ``cancelled``."""
        return str(details(self.client, self.object_id)["state"])

    @both_waiting
    def wait(self, timeout: float | None = None) -> Steps[dict[str, Any]]:
        """Its ``info`` once it has ended, in whatever way: see ``state`` and ``exit_status``.

        Raises:
            TimeoutError: it has not ended after so many seconds; it goes on.
        """
        until = clock.monotonic() + (float("inf") if timeout is None else timeout)
        while True:
            wait_s = min(WAIT_S, until - clock.monotonic())
            steps = details_steps(self.client, self.object_id, wait_s)
            found = yield from with_deadline(until, steps)
            if found["state"] in ENDED:
                return dict(found)
            if clock.monotonic() >= until:
                raise TimeoutError(f"job {found['id']} is {found['state']} after {timeout:g} s")

    @both
    def cancel(self) -> None:
        """End it. What runs gets SIGTERM and its grace; its files are kept."""
        self._call(routes.cancel_job(self.object_id))

    @both
    def hold(self) -> None:
        """Keep it from starting."""
        self._call(routes.hold_job(self.object_id))

    @both
    def release(self) -> None:
        """Let it start after ``hold``."""
        self._call(routes.release_job(self.object_id))

    @both_waiting
    def update(self, **options: Unpack[JobChange]) -> Steps[None]:
        """Change its options, which are keywords of ``submit``; ``time="+12h"`` adds to its limit.

        Only ``time`` and ``retries`` can change while it runs. The options of a task,
        ``Job.from_id("ID_3")``, are its own, but code and packages are those of its whole array.
        """
        return self._update(options, rerun=False)

    @both_waiting
    def rerun(self, **options: Unpack[JobChange]) -> Steps[None]:
        """Queue an ended job again with the files that it wrote; of an array, what failed.

        An array whose tasks have all succeeded is repeated. The options are those of ``update``.
        """
        return self._update(options, rerun=True)

    @both
    def set_priority(self, priority: int) -> None:
        """Move it among its owner's waiting jobs: higher goes first."""
        self._call(routes.set_job_priority(self.object_id, body={"priority": priority}))

    @both
    def files(self, path: str | None = None) -> builtins.list[JobFile]:
        """What it has written so far, or what of that lies at or below a path."""
        from hostd.sdk.submission.job_files import list_files

        return list_files(self.client, self.object_id, path or "")

    @both
    def download(
        self,
        to: PathLike[str] | str = ".",
        path: str | None = None,
        *,
        force: bool = False,
        attempt: int | None = None,
    ) -> Downloaded:
        """Bring those files into a directory, as ``hostctl job get`` does: only what is missing.

        Warns if the job is being stopped, and may still save its last checkpoint. With
        ``attempt``, it brings the files that this attempt has left.

        Raises:
            ConflictError: the job's host has not saved its last files yet. The others are brought.
        """
        from hostd.sdk.submission.job_files import download, listing

        found = listing(self.client, self.object_id, path or "", lease=True, attempt=attempt)
        if found.purged:
            _warn(found.purged)
        if found.unsaved:
            _warn(found.unsaved)
        elif found.is_stopping and not attempt:
            _warn(f"job {self.object_id} is still ending, so these are not its last files")
        done = download(self.client, self.object_id, os.fspath(to), found.files, force=force)
        found.check_complete()
        return done

    @both
    def provenance(self) -> dict[str, Any]:
        """Its git commit, its image, the versions of the volumes that it read, and its changes."""
        return dict(self._call(routes.show_provenance(self.object_id)))

    @both
    def diff(self, other: Job) -> dict[str, Any]:
        """All that ``hostctl job diff --json`` prints about the way from this job to the other."""
        return dict(self._call(routes.diff_jobs(self.object_id, to=other.object_id), wait_s=600))

    @both
    def replay(
        self, *, env: Mapping[str, str] | None = None, secrets: Sequence[Secret] = ()
    ) -> Job:
        """Queue a new job on the same code, image and versions of volumes.

        ``env`` and ``secrets`` are added to the job's. In a colleague's job, they stand in for
        those that you may not have.

        Raises:
            NotFoundError: some of that is gone.
        """
        new = replay(API(self.client), self.object_id, env or {}, secrets)
        for note in new["notes"]:
            _warn(note)
        return Job(new["id"], client=self._client)

    @both
    def share(
        self, *who: str, change: bool = False, variables: bool = False, undo: bool = False
    ) -> None:
        """Let these users and ``"@groups"`` read and replay it, or the whole lab if none is named.

        Args:
            change: they may cancel and rerun it too.
            variables: their replays get the values of its ``env``.
            undo: do the same as ``unshare``.
        """
        access = "none" if undo else "change" if change else "read"
        change_sharing(self.client, self.object_id, who, access, variables=variables)

    @both
    def keep(self, is_kept: bool = True) -> None:
        """Protect it, its files and what it ran on from expiry; ``False`` ends that."""
        self._call(routes.keep_job(self.object_id, body={"is_kept": is_kept}))

    @both
    def purge_files(self) -> None:
        """Delete the files of an ended job or task for good. Its numbers and its log stay."""
        self._call(routes.purge_job_files(self.object_id))

    @both_static
    def origins(path: PathLike[str] | str, *, client: Client | None = None) -> builtins.list[Job]:
        """The first jobs that have written the content of a local file, as ``hostctl origin``."""
        from hostd.sdk.submission.job_origin import origins_of

        found = origins_of(client or Client.shared(), os.fspath(path))
        if not found["is_complete"]:
            _warn("Job.origins may lack jobs whose files the cluster could not read yet")
        return [Job(each, client=client) for each in dict.fromkeys(e["id"] for e in found["items"])]

    def _update(self, options: Mapping[str, Any], *, rerun: bool) -> Steps[None]:
        from hostd.sdk.output import default_observer
        from hostd.sdk.submission.job_update import typed_options, update

        typed = typed_options(options)
        yield from update(
            self.client, self.object_id, typed, default_observer(), _warn, rerun=rerun
        )

    def _call(self, request: Call[T], wait_s: float = 0.0) -> T:
        return API(self.client).call(request, retry=True, wait_s=wait_s)

    def __repr__(self) -> str:
        return f"<hostd.Job {self.object_id}>"


def _warn(text: str) -> None:
    warnings.warn(text, stacklevel=2)
