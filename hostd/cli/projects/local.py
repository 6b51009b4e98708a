"""The project around the current directory, for a shell or a workspace."""

from __future__ import annotations

from functools import partial
from typing import Any

from hostd.cli.projects.images import built, tell
from hostd.cli.settings import Settings
from hostd.sdk.image import Image
from hostd.sdk.output import PlainOutput
from hostd.sdk.projects.environment import Environment
from hostd.sdk.projects.job_table import OF_IMAGES, with_defaults
from hostd.sdk.submission.job_directory import DIRECTORY, JobFiles
from hostd.sdk.upload import Contents
from hostd.sdk.work_needs import WorkNeeds


class LocalProject:
    """The files of a project, and the image that its options describe."""

    remote = ""
    """Where the container has the files, if not where a job has them."""

    def __init__(self, settings: Settings, options: dict[str, Any]) -> None:
        self._settings = settings
        warn = partial(tell, settings, "warning")
        given = {
            key: list(each) if isinstance(each, tuple) else each for key, each in options.items()
        }
        self._options, _, self._notes = with_defaults(given, OF_IMAGES)
        self._environment = Environment(self._options, None, warn)
        self._files = JobFiles((), warn, self._environment.root)
        self._files.add_directory(gitignore=options["gitignore"])

    def build(self, default: Image | str | None, work: WorkNeeds | None = None) -> str:
        """Build the image, and return its id."""
        image = self._environment.image(self._options["image"] or default, self._files, self.remote)
        for note in (*self._notes, *self._environment.notes):
            tell(self._settings, "note", note)
        if not self._options["gitignore"] and (hint := self._files.git_hint()):
            tell(self._settings, "hint", hint)
        return built(self._settings, image, work)

    def upload(self) -> list[dict[str, object]]:
        """Send the files, and return them as the ``source`` of a request."""
        contents = Contents()
        source = contents.describe(list(self._files.entries()))
        contents.upload(self._settings.client(), PlainOutput())
        return source

    def start_directory(self) -> str:
        """Return the path of the current directory among the uploaded files."""
        return f"{DIRECTORY}/{self._files.start}"
