"""Every failure hostd expects, as one tree that daemon, SDK and CLI share.

Each class has a stable ``code`` (clients match on it), an ``exit_status`` for scripts (table in
``docs/reference/command-line.md``) and an ``http_status``. Instances carry a ``hint`` and fields.
Texts are lower case, start with the thing, name value and limit, and have no final period. Texts
are for people: what a program must know is in the code or a field. For example, the field
``option`` names the option of a job that was refused.

Standard library only and Python 3.9: the SDK imports this module on laptops and in containers.
"""

from __future__ import annotations

import builtins
import errno

# Importing typing takes ten times as long as everything else here, in every container.
TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

_HINTED_IN_TRACEBACKS = ("function_import_failed", "not_deserializable", "version_mismatch")
"""These errors end users' own scripts, and only their hints say what to add to the image."""


class Error(Exception):
    """Base of all expected failures."""

    code = "error"
    exit_status = 1
    http_status = 500
    daemon_version: str | None = None
    """The version that the daemon has stated, if the error is its answer to a request."""

    def __init__(self, text: str = "", *, hint: str | None = None, **fields: Any) -> None:
        super().__init__(text)
        self.text = text
        self.hint = hint
        self.fields = fields
        if hint and self.code in _HINTED_IN_TRACEBACKS:
            self.__notes__ = [f"hint: {hint}"]

    def __str__(self) -> str:
        return self.text

    def __reduce__(self) -> tuple[Any, ...]:
        return (_rebuild, (type(self), self.text, self.hint, self.fields))


def _rebuild(cls: type[Error], text: str, hint: str | None, fields: dict[str, Any]) -> Error:
    return cls(text, hint=hint, **fields)


class InvalidError(Error):
    """The caller's arguments or files are wrong."""

    code = "invalid"
    exit_status = 2
    http_status = 422


class DockerfileError(InvalidError):
    """A Dockerfile cannot be understood; fields ``line`` and ``column`` count from 1."""

    code = "dockerfile_invalid"


class ConfigError(InvalidError):
    """A setting is unknown or out of range."""

    code = "config_invalid"


class VersionMismatchError(InvalidError):
    """Python or protocol versions of two sides do not fit."""

    code = "version_mismatch"
    exit_status = 12
    http_status = 409


class NotFoundError(Error):
    """No object has this id or name."""

    code = "not_found"
    exit_status = 3
    http_status = 404


class AlreadyExistsError(Error):
    """An object with this name is there already."""

    code = "already_exists"
    exit_status = 5
    http_status = 409


class ConflictError(Error):
    """A precondition does not hold (any more)."""

    code = "conflict"
    exit_status = 5
    http_status = 409


class AuthError(Error):
    """The caller is not known: token missing, wrong or expired."""

    code = "unauthenticated"
    exit_status = 4
    http_status = 401


class PermissionDeniedError(Error):
    """The caller is known but may not do this."""

    code = "permission_denied"
    exit_status = 4
    http_status = 403


class ConnectionError(Error, builtins.ConnectionError):
    """The daemon cannot be reached, or the connection to it broke."""

    code = "unreachable"
    exit_status = 6
    http_status = 503


class LinkLostError(ConnectionError):
    """The network between client and host failed, and was not waited for any longer.

    With the field ``is_back``, the network works again but the host has ended the connection.
    """

    code = "link_lost"


class ResourceExhaustedError(Error):
    """A limit was reached."""

    code = "resource_exhausted"
    exit_status = 8
    http_status = 429


class NoCapacityError(ResourceExhaustedError):
    """No host is large enough, even when idle.

    When one resource is the cause, the field ``resource`` is ``cpu``, ``memory``, ``gpu`` or
    ``nodes``, and ``requested`` is the amount: cores, MiB, the GPU requests, or containers.
    """

    code = "no_capacity"
    http_status = 422

    @classmethod
    def of_shortage(cls, spelled: str, *, hint: str | None, **fields: Any) -> NoCapacityError:
        """Make the refusal of a request for more of one resource than any host has.

        Args:
            spelled: the requested amount as the user would write it, such as ``--cpu 64``.
            fields: ``resource`` and ``requested``; ``requester``, the work that asks for it;
                ``available``, the most that there is, and
                perhaps ``available_text``, the same with its unit; and whether the request
                ``needs_gpus`` or ``is_spread`` over hosts.
        """
        asks = f"which {fields['requester']} asks for"
        if fields["resource"] == "nodes":
            apart = ", each on its own" if fields["is_spread"] else ""
            text = f"the hosts have no room for {spelled} at once{apart}, {asks}"
        elif fields["resource"] == "gpu":
            text = f"no host has {spelled}, {asks} (there is {fields['available'] or 'no GPU'})"
        else:
            which = "no host with such GPUs" if fields["needs_gpus"] else "no host"
            most = fields.get("available_text") or f"{fields['available']:.10g}"
            text = f"{which} has {spelled}, {asks} (the largest has {most})"
        return cls(text, hint=hint, **fields)

    def respelled(self, **spellings: Callable[[Any], str]) -> NoCapacityError:
        """Return this refusal in the words of another interface, such as Slurm's options.

        Each keyword names a resource, and its function spells the requested amount. A refusal
        that is about none of these resources is returned as it is.
        """
        spell = spellings.get(self.fields.get("resource", ""))
        if spell is None:
            return self
        return self.of_shortage(spell(self.fields["requested"]), hint=self.hint, **self.fields)


class StorageFullError(ResourceExhaustedError):
    """The data directory has no space left; what was stored before is intact."""

    code = "storage_full"
    exit_status = 1
    http_status = 507


class QuotaExceededError(ResourceExhaustedError):
    """A volume, or all volumes of its owner, would grow beyond a quota; nothing was committed."""

    code = "quota_exceeded"
    http_status = 507


class PayloadTooLargeError(ResourceExhaustedError):
    """An argument, a result or a request body is over its limit."""

    code = "payload_too_large"
    exit_status = 1
    http_status = 413


class QueueFullError(ResourceExhaustedError):
    """A partition of a queue has no room; ``Queue.put`` raises it as ``queue.Full``."""

    code = "queue_full"


class FileError(Error):
    """The file system of a sandbox refused; fields ``errno`` and ``path``."""

    code = "file_refused"
    exit_status = 1
    http_status = 422


class ImageBuildError(Error):
    """A build step failed; fields ``image_id`` (or None), ``step`` and ``exit_code``."""

    code = "image_build_failed"
    exit_status = 9
    http_status = 422


class RegistryError(Error):
    """A registry or web server refused, stalled or sent something else than it promised."""

    code = "registry_failed"
    exit_status = 9
    http_status = 502


class BlobError(Error):
    """Content is absent or damaged."""

    code = "blob_error"


class BlobMissingError(BlobError):
    """No reachable holder has this blob."""

    code = "blob_missing"
    http_status = 404


class BlobCorruptError(BlobError):
    """The bytes on disk do not hash to their name; they were quarantined, not served."""

    code = "blob_corrupt"


class ExecutionError(Error):
    """The function could not be run, or its container died."""

    code = "execution_failed"
    exit_status = 10
    http_status = 500


class ContainerExitedError(ExecutionError):
    """The container ended in the middle of an input; fields ``exit_code`` or ``signal``."""

    code = "container_exited"


class OutOfMemoryError(ExecutionError):
    """The kernel killed the container at its memory limit; fields limit_bytes, peak_bytes."""

    code = "out_of_memory"


class ContainerStartError(ExecutionError):
    """Mounts, runc or the runner failed before any user code ran."""

    code = "container_start_failed"

    def of_request(self) -> ContainerStartError:
        """Itself, as the fault of the command or directory that was asked for: no server error."""
        self.http_status = InvalidError.http_status
        return self


class FunctionImportError(ExecutionError):
    """The user's module raised when it was imported; the text holds its own traceback."""

    code = "function_import_failed"


class EnterError(ExecutionError):
    """An ``enter`` method of a class raised, or its constructor; the text holds its traceback."""

    code = "enter_failed"


class RemoteError(Error):
    """The function raised what this side cannot rebuild; the text holds its traceback."""

    code = "remote_raised"
    exit_status = 10


class SerializationError(Error):
    """An argument or a result cannot be pickled."""

    code = "not_serializable"
    exit_status = 10
    http_status = 422


class DeserializationError(Error):
    """A payload cannot be unpickled here; the text names the missing module."""

    code = "not_deserializable"
    exit_status = 10
    http_status = 422


class TimeoutError(Error):
    """Something was not ready in time.

    Its own instances are Python's TimeoutError too. Those of its subclasses are not: they tell of
    an end, which must not look like "not ready yet".
    """

    code = "timed_out"
    exit_status = 7
    http_status = 504

    if not TYPE_CHECKING:

        def __new__(cls, *args: Any, **_: Any) -> Any:
            """Choose the class, and the layout in memory that belongs to it."""
            kind = _NotReadyError if cls is TimeoutError else cls
            if issubclass(kind, builtins.TimeoutError):
                return builtins.TimeoutError.__new__(kind, *args)
            return super().__new__(cls, *args)


class _NotReadyError(TimeoutError, builtins.TimeoutError):
    """What ``TimeoutError(…)`` makes."""

    def __reduce__(self) -> tuple[Any, ...]:
        return (_rebuild, (TimeoutError, self.text, self.hint, self.fields))


_NotReadyError.__name__ = _NotReadyError.__qualname__ = "TimeoutError"


class FunctionTimeoutError(TimeoutError):
    """An input ran longer than the function's timeout."""

    code = "function_timed_out"


class SandboxTimeoutError(TimeoutError):
    """A sandbox reached its time, or was idle for too long; field ``returncode``."""

    code = "sandbox_timed_out"


class OutputExpiredError(TimeoutError):
    """The result was kept for its retention time and is gone."""

    code = "output_expired"
    http_status = 410


class OutputLostError(Error):
    """A command wrote more than its host kept. Field ``kept_from`` is the first kept byte."""

    code = "output_lost"
    http_status = 410


class SandboxTerminatedError(Error):
    """A sandbox did not end by itself; field ``returncode``."""

    code = "sandbox_terminated"
    exit_status = 11
    http_status = 409


class CancelledError(Error):
    """Somebody cancelled the call."""

    code = "cancelled"
    exit_status = 11
    http_status = 409


class DaemonStoppedError(Error):
    """The daemon restarted while the call ran: it did not finish."""

    code = "daemon_stopped"
    exit_status = 6
    http_status = 503


class InternalError(Error):
    """A bug of ours; the daemon's log has the traceback under ``trace_id``."""

    code = "internal"
    exit_status = 1
    http_status = 500


class InputCancellation(BaseException):
    """Raised inside a running input when its call is cancelled; no Exception, so that it passes."""


def is_disk_full(error: BaseException) -> bool:
    """Whether the kernel said that there is no space."""
    return isinstance(error, OSError) and error.errno in (errno.ENOSPC, errno.EDQUOT)


def disk_failure(error: BaseException) -> Error | None:
    """Return an error that clients retry if a disk has failed, since another host may take over."""
    if not (isinstance(error, OSError) and error.errno == errno.EIO):
        return None
    return ConnectionError(
        "a disk of the host has failed: Input/output error",
        hint="try again; hostctl status names the disk",
    )


def unforeseen(error: BaseException, text: str, **fields: Any) -> Error:
    """What to tell of an exception that reached the root of a task.

    It is a bug of ours, unless the disk is full: any write may be the one that finds that out.
    """
    if is_disk_full(error):
        return StorageFullError(
            "a disk of the host has no space left",
            hint="free space in data_dir and run_dir",
            **fields,
        )
    return InternalError(text, **fields)


def _tree(cls: type[Error]) -> list[type[Error]]:
    return [cls, *(leaf for child in cls.__subclasses__() for leaf in _tree(child))]


BY_CODE: dict[str, type[Error]] = {cls.code: cls for cls in reversed(_tree(Error))}


def from_problem(problem: dict[str, Any]) -> Error:
    """Rebuild the error that a problem document describes (RFC 9457); unknown codes: Error."""
    cls = BY_CODE.get(str(problem.get("code")), Error)
    known = {"type", "title", "status", "detail", "code", "hint"}
    fields = {key: value for key, value in problem.items() if key not in known}
    text = str(problem.get("detail") or problem.get("title") or "unknown error")
    return cls(text, hint=problem.get("hint"), **fields)


def to_problem(error: Error) -> dict[str, Any]:
    """Describe an error as a problem document (RFC 9457) with our code, hint and fields."""
    problem = {
        "type": f"https://hostd.invalid/errors/{error.code}",
        "title": error.code.replace("_", " "),
        "status": error.http_status,
        "detail": error.text,
        "code": error.code,
    }
    if error.hint is not None:
        problem["hint"] = error.hint
    problem.update({key: value for key, value in error.fields.items() if key not in problem})
    return problem
