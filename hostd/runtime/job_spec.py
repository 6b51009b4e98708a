"""What a function's specification says of a job of ``hostctl submit``, and how its ends are named.

The options lie in the specification's variables, which hosts of every version accept; their names
and the default grace are the same in ``hostd/sdk/job.py``. Pure.
"""

from __future__ import annotations

from hostd.errors import Error, FunctionTimeoutError, OutOfMemoryError
from hostd.model import FunctionSpec
from hostd.model.apps import JOB_MODULE

TIME_VARIABLE = "HOSTD_JOB_TIME"
"""``--time`` as it was typed; absent without the option."""
GRACE_VARIABLE = "HOSTD_JOB_GRACE_S"
GRACE_S, GRACE_S_MAX = 30.0, 3_600.0
UPLOAD_S = 60.0
"""After the grace, for the runner to upload what is in ``$HOSTD_OUTPUT``."""


def end_within_s(spec: FunctionSpec) -> float:
    """How long a job's container may go on once it is told to end; 0 for other functions.

    The runner itself kills the command when its grace is over.
    """
    if spec.module != JOB_MODULE:
        return 0.0
    try:
        grace_s = float(spec.env.get(GRACE_VARIABLE, GRACE_S))
    except ValueError:
        grace_s = GRACE_S
    return (grace_s if 0 <= grace_s <= GRACE_S_MAX else GRACE_S) + UPLOAD_S


def time_limit_error(spec: FunctionSpec) -> FunctionTimeoutError:
    """The end of a job that has used up its time."""
    typed = spec.env.get(TIME_VARIABLE)
    limit = f"--time {typed}" if typed else f"--time {short_time(spec.timeout_s)}"
    return FunctionTimeoutError(
        f"job {spec.name} reached its time limit, {limit}",
        hint="submit it with a longer --time",
        timeout_s=spec.timeout_s,
    )


def short_time(seconds: float) -> str:
    """A time as ``--time`` takes it."""
    for unit, length in (("h", 3_600), ("m", 60)):
        if seconds % length == 0:
            return f"{seconds // length:.0f}{unit}"
    return f"{seconds:.10g}s"


def in_job_terms(error: Error, spec: FunctionSpec) -> Error:
    """The error of a container, with the option of ``hostctl submit`` in its hint."""
    if spec.module != JOB_MODULE or not isinstance(error, OutOfMemoryError):
        return error
    return OutOfMemoryError(error.text, hint="submit it with more --memory", **error.fields)
