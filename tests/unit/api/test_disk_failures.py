"""What a client is told when a write of its request meets a failing disk."""

import errno

from hostd.api.problems import problem_of
from hostd.errors import ConnectionError, InternalError


def test_error_of_a_disk_is_named_and_can_be_retried():
    problem = problem_of(OSError(errno.EIO, "Input/output error"))
    assert isinstance(problem, ConnectionError)
    assert "a disk of the host has failed" in problem.text


def test_other_system_errors_stay_bugs():
    assert isinstance(problem_of(OSError(errno.EBADF, "Bad file descriptor")), InternalError)
