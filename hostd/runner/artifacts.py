"""Notices files in ``$HOSTD_OUTPUT``; the SDK uploads them before their input is answered.

A container that never writes there pays one stat(2) for each input and imports nothing: the
directory begins with a time long past, so any entry that is made in it changes that time.
"""

import sys
from posix import environ, mkdir, stat, utime


class OutputDirectory:
    """Made before any code of the user's runs."""

    def __init__(self):
        self._path = environ.get(b"HOSTD_OUTPUT", b"")
        self._unused_ns = self._changed_ns()
        if self._unused_ns is None:  # Usually it is in the layer with the source.
            try:
                mkdir(self._path)
                utime(self._path, (0, 0))
                self._unused_ns = 0
            except OSError:
                pass  # Whoever writes there is told.

    def _changed_ns(self):
        try:
            return stat(self._path).st_mtime_ns
        except OSError:
            return None

    def is_used(self):
        """Whether anything was ever written there."""
        return self._changed_ns() != self._unused_ns

    def attach(self, input_ids, is_shared=False):
        """Move its files to the calls of these inputs; when shared, those of the input's folder.

        Returns None, or the reason why some are not kept.
        """
        try:
            from hostd.sdk.artifacts import attach

            ids = [str(each, "utf-8") for each in input_ids]
            attach(self._path.decode(), ids, is_shared=is_shared)
        except Exception as error:
            problem = "files in $HOSTD_OUTPUT were not kept: %s" % error
            print("hostd: " + problem, file=sys.stderr)
            return problem
        return None
