"""hostctl serve loses no edit that is saved while it loads the one before."""

import os
import time
from collections import Counter

import pytest

from hostd.cli import serve


class Waited(Exception):
    pass


class Stream:
    """Ends a wait that has looked twice without seeing a change."""

    looks = 0

    @property
    def error(self):
        self.looks += 1
        return Waited() if self.looks > 2 else None


def test_a_file_that_was_saved_during_the_load_is_loaded_again_but_not_for_ever(tmp_path):
    (query := tmp_path / "query.sql").write_text("select 2")
    os.utime(tmp_path, (0, 0))
    races = Counter()
    with pytest.raises(Waited):
        serve._wait([str(query)], Stream(), loaded_ns=time.time_ns(), races=races)
    for _ in range(serve.RACES_MAX):
        serve._wait([str(query)], Stream(), loaded_ns=query.stat().st_mtime_ns, races=races)
    with pytest.raises(Waited):
        serve._wait([str(query)], Stream(), loaded_ns=query.stat().st_mtime_ns, races=races)
