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
from hostd.sdk.source import Entry
from hostd.sdk.submission.job_directory import DIRECTORY, JobFiles
from hostd.sdk.upload import Contents
from hostd.sdk.work_needs import WorkNeeds
from hostd.shared.project_inputs import sent_form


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

    def _entries(self) -> list[Entry]:
        """Return the files without those that the build has changed or deleted."""
        sources = self._environment.sources
        replaced, top = sources.replaced if sources else {}, self.remote or DIRECTORY

        def gives_way(entry: Entry) -> bool:
            if (form := replaced.get(top + entry.remote.removeprefix(DIRECTORY))) is None:
                return False
            digest = Contents().describe([entry])[0].get("digest")
            return form == sent_form(str(digest) if digest else None, entry.target)

        return [each for each in self._files.entries() if not gives_way(each)]

    def upload(self) -> list[dict[str, object]]:
        """Send the files, and return them as the ``source`` of a request."""
        contents = Contents()
        source = contents.describe(self._entries())
        contents.upload(self._settings.client(), PlainOutput())
        return source

    def start_directory(self) -> str:
        """Return the path of the current directory among the uploaded files."""
        return f"{DIRECTORY}/{self._files.start}"
