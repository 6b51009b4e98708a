"""How a job that runs as a call (``hostd/sdk/job.py``) is ended, and its ends named. Pure."""

from __future__ import annotations

from hostd.errors import Error, FunctionTimeoutError, OutOfMemoryError
from hostd.model import FunctionSpec
from hostd.model.apps import JOB_MODULE
from hostd.units import spell_limit

GRACE_S = 30.0
"""As in ``hostd/sdk/job.py``."""
UPLOAD_S = 60.0
"""After the grace, for the runner to upload what is in ``$HOSTD_OUTPUT``."""


def end_within_s(spec: FunctionSpec) -> float:
    """How long a job's container may go on once it is told to end; 0 for other functions.

    The runner itself kills the command when its grace is over.
    """
    return GRACE_S + UPLOAD_S if spec.module == JOB_MODULE else 0.0


def time_limit_error(spec: FunctionSpec) -> FunctionTimeoutError:
    """The end of a job that has used up its time."""
    return FunctionTimeoutError(
        f"job {spec.name} reached its time limit, --time {spell_limit(spec.timeout_s)}",
        hint="submit it with a longer --time",
        timeout_s=spec.timeout_s,
    )


def in_job_terms(error: Error, spec: FunctionSpec) -> Error:
    """The error of a container, with the option of ``hostctl submit`` in its hint."""
    if spec.module != JOB_MODULE or not isinstance(error, OutOfMemoryError):
        return error
    return OutOfMemoryError(error.text, hint="submit it with more --memory", **error.fields)
