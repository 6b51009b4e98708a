"""What a client is told of exceptions that no handler expected."""

from pathlib import Path

import pytest

from hostd.api.problems import problem_of


@pytest.mark.parametrize(("path", "code"), [("/dev/full", "storage_full"), ("/", "internal")])
def test_a_full_disk_is_no_bug_wherever_it_is_found(path, code):
    with pytest.raises(OSError, match="Errno") as raised:
        Path(path).write_bytes(b"x")
    assert problem_of(raised.value).code == code
