"""What a job of ``hostctl submit`` has that other functions lack: a time limit beyond a day, and
files with their own times, which belong to the image's user.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec
from msgspec.structs import replace

from hostd.build.placing import owner_ids
from hostd.control.services import Services
from hostd.errors import Error, InvalidError
from hostd.fs.image import SourceEntry
from hostd.ids import ImageId
from hostd.model import FunctionSpec
from hostd.model.apps import JOB_MODULE, TIMEOUT_S_MAX
from hostd.runtime.function_spec import HOME
from hostd.runtime.job_spec import TIME_VARIABLE, short_time

TIMES_PATH = "/.hostd/job-times.json"
"""Among a job's files: a JSON object with the times of the others, in nanoseconds by path. It is a
file so that hosts of every version accept it."""
TIMES_BYTES_MAX = 64 * 2**20
_MTIME_NS_MAX = (2**32 - 1) * 10**9


def within_time_ceiling(services: Services, spec: FunctionSpec) -> FunctionSpec:
    """A new job's specification; one that names no time gets the ceiling if that is below a day.

    Raises:
        InvalidError: it asks for more than ``limits.job_hours_max``, or than older hosts take.
    """
    if spec.module != JOB_MODULE:
        return spec
    typed = spec.env.get(TIME_VARIABLE)
    asked = f"--time {typed or short_time(spec.timeout_s)}"
    ceiling_s = services.config.limits.job_hours_max * 3_600
    if ceiling_s and spec.timeout_s > ceiling_s:
        if typed is None and spec.timeout_s == TIMEOUT_S_MAX:
            return replace(spec, timeout_s=ceiling_s)
        raise InvalidError(
            f"{asked} is more than this cluster allows, {short_time(ceiling_s)}",
            hint="the administrator sets limits.job_hours_max",
        )
    if spec.timeout_s > TIMEOUT_S_MAX and not services.store.all_hosts_know(3):
        raise InvalidError(
            f"{asked} is more than 24h, which needs hostd 0.2.0 on all hosts",
            hint="the administrator runs hostctl upgrade apply",
        )
    return spec


def job_layer(services: Services, image: ImageId, rows: Sequence[SourceEntry]) -> ImageId:
    """The layer with a job's files; blocking.

    Raises:
        InvalidError: the file with the times is malformed.
    """
    times: dict[str, int] = {}
    for path, digest, *_ in rows:
        if path == TIMES_PATH and digest is not None:
            if services.cas.size(digest) > TIMES_BYTES_MAX:
                raise InvalidError(f"{TIMES_PATH} has more than {TIMES_BYTES_MAX} bytes")
            try:
                times = msgspec.json.decode(services.cas.read(digest), type=dict[str, int])
            except msgspec.DecodeError as error:
                raise InvalidError(f"{TIMES_PATH}: {error}") from None
    kept = [row for row in rows if row[0] != TIMES_PATH]
    uid, gid = owner_of_files(services, image)
    if uid:
        kept.insert(0, (HOME, None, 0o755, "dir", None))  # The working directory without files.

    def attributes(path: str) -> dict[str, int]:
        found = {"uid": uid, "gid": gid} if f"{path}/".startswith(f"{HOME}/") else {}
        if path in times:
            found["mtime_ns"] = min(max(times[path], 0), _MTIME_NS_MAX)
        return found

    return services.images.source_index(kept, base=image, attributes=attributes)


def owner_of_files(services: Services, image: ImageId) -> tuple[int, int]:
    """The ids of the image's user; blocking. Root's if it has no such user: the start says so."""
    user = services.images.manifest(image).config.user
    try:
        return owner_ids(services.images.tree(image), user, services.images) if user else (0, 0)
    except Error:
        return 0, 0
