"""Recognises the project images of 0.7.0 and earlier whose step must run again.

An image never changes, so its report keeps the form of the release that has built it.
"""

from __future__ import annotations

import re
from typing import Final

from hostd.build.source_times import can_be_compared
from hostd.model.projects import ProjectReport

_MAKEFILE: Final = re.compile(r"(?i)(^|/)(gnu)?makefile$|\.(mk|ninja)$")
_LOST_ITS_WORK: Final = re.compile(r"the build has changed |--setup has not replaced ")
"""The warnings with which a step of 0.7.0 said that it had lost its work, unless in ``build/``."""


class StoredReport(ProjectReport, frozen=True, kw_only=True):
    """A report as it stands in an image of any release."""

    has_times: bool = False
    """The step saw the real modification times of the project's files."""
    keeps_changes: bool = False
    """What the step has changed of those files is in the image."""

    def may_lack_its_changes(self) -> bool:
        """Return whether a sent file or an earlier package may have won over the step's own."""
        if self.keeps_changes:
            return False
        has_build = any("/build/" in f"/{path}" for path in self.inputs)
        return has_build or any(map(_LOST_ITS_WORK.match, self.warnings))

    def may_depend_on_wrong_times(self) -> bool:
        """Return whether a tool such as ``make`` may have kept an outdated file of the project."""
        if self.has_times:
            return False
        return can_be_compared(self.inputs) or any(map(_MAKEFILE.search, self.inputs))
