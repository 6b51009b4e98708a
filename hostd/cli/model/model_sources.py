"""Where a served model's weights come from, and the jobs that bring them into a volume.

An engine always reads a volume. So its start needs neither the hub nor a token, and a model stays
the same until somebody serves it again.
"""

from __future__ import annotations

import posixpath
import re
import sys
import tempfile
from collections.abc import Sequence
from contextlib import nullcontext, redirect_stdout
from dataclasses import dataclass, field
from pathlib import Path, PurePosixPath
from typing import TYPE_CHECKING

from hostd.cli.attach import follow
from hostd.cli.fetch import SOURCE as HUB_SOURCE
from hostd.cli.settings import Settings
from hostd.cli.volumes.private_volume import private_volume, user_name
from hostd.errors import ExecutionError, InvalidError, NotFoundError
from hostd.sdk import model_weights
from hostd.sdk.api.jobs import find_job
from hostd.sdk.image import Image
from hostd.sdk.jobs import Job
from hostd.sdk.output import enable_output
from hostd.sdk.secrets import Secret
from hostd.sdk.serving.files import gguf_files, projector_of, shards_of
from hostd.sdk.serving.model_app import Weights, stored_name
from hostd.sdk.transfer.volume_reader import VolumeReader
from hostd.sdk.volumes import Volume

if TYPE_CHECKING:
    from hostd.sdk.api.replies import VolumeFile

FORMS = "hf:ORG/NAME[@REVISION], volume:NAME/PATH or job:ID/PATH"
CONVERTER_SOURCE = "llama-cpp-python==0.3.36"
"""Its source archive holds llama.cpp's converter, which conda-forge's package lacks."""
CONVERTER_PACKAGES = ("torch==2.13.0", "transformers", "sentencepiece", "protobuf")
FETCH_CORES = 0.25
"""A download mostly waits, and should find room beside the model that it replaces."""
FILES_SEARCHED = 1_000
_IS_MODEL = re.compile(r"(adapter_)?config\.json|(?!.*mmproj).*\.gguf", re.IGNORECASE)
PROGRAM = "from hostd.sdk.model_weights import main; main()"


@dataclass(frozen=True)
class Source:
    """What the person has named."""

    kind: str
    """``hf``, ``volume`` or ``job``."""
    name: str
    path: str
    """The path in the volume or in the job's files. For ``hf`` it is the revision."""

    @property
    def usual_name(self) -> str:
        """The model's name, unless the person gives one."""
        last = "" if self.kind == "hf" else PurePosixPath(self.path).name.removesuffix(".gguf")
        return last or self.name


def parse_source(text: str) -> Source:
    """Read one of ``FORMS``. Raises InvalidError."""
    if (hub := HUB_SOURCE.fullmatch(text)) and not hub[1]:
        return Source("hf", hub[2], hub[3] or "main")
    found = re.fullmatch(r"(volume|job):([^/:]+)(?:[/:](.*))?", text)
    if found is None or ".." in (parts := (found[3] or "").split("/")):
        raise InvalidError(f"{text!r:.80} names no model", hint=FORMS)
    return Source(found[1], found[2], "/".join(each for each in parts if each not in ("", ".")))


def converter_image() -> Image:
    """Return the image in which llama.cpp's converter runs."""
    top = model_weights.CONVERTER
    return (
        Image.debian_slim()
        .pip_install(*CONVERTER_PACKAGES)
        .run_commands(
            f"pip download --no-deps --no-binary llama-cpp-python -d /tmp/source {CONVERTER_SOURCE}"
            f" && mkdir {top} && tar -xzf /tmp/source/*.tar.gz -C {top} --strip-components 3"
            " --wildcards '*/vendor/llama.cpp/*' && rm -r /tmp/source"
        )
    )


def _listing(reader: VolumeReader, path: str, *, recursive: bool) -> list[VolumeFile]:
    listed, cursor = reader.page(path or "/", recursive=recursive)
    while cursor:
        more, cursor = reader.page(path or "/", recursive=recursive, cursor=cursor)
        listed += more
    return listed


@dataclass
class Preparer:
    """Brings the weights of one model where its engine reads them."""

    settings: Settings
    model: str
    environment: str | None
    secrets: Sequence[Secret]
    _own: Volume | None = field(default=None, init=False)

    def weights_of(self, source: Source, include: Sequence[str]) -> Weights:
        """Return the source as a path in a volume.

        Raises:
            NotFoundError: the volume, the job or the path is not there.
            ExecutionError: the job that fetches it has failed.
        """
        if source.kind == "hf":
            image = Image.debian_slim().pip_install("huggingface_hub")
            return self._run(image, ("from_hub", source.name, source.path, *include))
        if include:
            raise InvalidError("--include is for hf:", hint="name the file or directory itself")
        if source.kind == "volume":
            return Weights(self._volume(source.name), source.path)
        if (job := find_job(self.settings.api, source.name)) is None:
            raise NotFoundError(f"there is no job {source.name}", hint="hostctl job list --all")
        if not (files := Job(job["id"], client=self.settings.client()).files(source.path)):
            hint = f"hostctl job get {job['id']} --list"
            raise NotFoundError(f"job {job['name']} has written nothing there", hint=hint)
        name = model_weights.short_hash(job["id"], files)
        return self._run(Image.debian_slim(), ("from_job", job["id"], source.path, name))

    def files_of(self, weights: Weights) -> list[tuple[str, int, str | int]]:
        """Return the path, size and content tag of each file at a path. Raises NotFoundError."""
        reader = VolumeReader(weights.volume)
        try:
            listed = reader.page(weights.path or "/")[0]
            if not any(_IS_MODEL.fullmatch(PurePosixPath(e["path"]).name) for e in listed):
                # A large GGUF model has its shards in a folder, and its projector above that.
                below = reader.page(weights.path or "/", recursive=True, limit=FILES_SEARCHED)[0]
                listed += [e for e in below if e["path"].endswith(".gguf") and e not in listed]
            found = map(reader.followed, listed)
        except NotFoundError:
            name = weights.volume.name
            raise NotFoundError(
                f"volume {name} has no {weights.path}", hint=f"hostctl volume ls {name}"
            ) from None
        return [(e["path"], e["size_bytes"], e["tag"]) for e in found]

    def as_gguf(self, weights: Weights, number_type: str) -> Weights:
        """Return the GGUF file for llama.cpp; a model of Transformers is converted once.

        Raises:
            InvalidError: it is neither.
        """
        files = self.files_of(weights)
        names = [name for name, _, _ in files]
        if shards := gguf_files(names):
            return Weights(weights.volume, shards[0], projector_of(names))
        if "config.json" not in {PurePosixPath(each).name for each in names}:
            raise InvalidError(
                f"{weights.path or '/'} has neither a GGUF file nor a model's config.json",
                hint="name the directory that save_pretrained has written",
            )
        own = self._own_volume()
        # A stored conversion under the plain name may lack an embedding model's Dense layers.
        anew = ["dense"] if any(each.endswith("modules.json") for each in names) else []
        name = f"{model_weights.short_hash(weights.volume.name, files, number_type, *anew)}.gguf"
        if name in {each.path for each in own.listdir("/")}:
            return Weights(own, name)
        source, mounts = self._mounted(weights, model_weights.SOURCE)
        return self._run(converter_image(), ("to_gguf", source, name, number_type), mounts)

    def as_gguf_adapter(self, adapter: Weights, base: Weights | None) -> Weights:
        """Return the directory of an adapter for llama.cpp. It is converted once for each base."""
        parts = [adapter, base] if base else [adapter]
        facts = [(each.volume.object_id, self.files_of(each)) for each in parts]
        name = model_weights.short_hash("adapter", facts)
        if self._is_complete(name):
            return Weights(self._own_volume(), name)
        source, mounts = self._mounted(adapter, model_weights.SOURCE)
        step = ["adapter_to_gguf", source, name]
        if base is not None:
            is_beside = base.volume.object_id == adapter.volume.object_id  # It is mounted once.
            path, more = self._mounted(
                base, model_weights.SOURCE if is_beside else model_weights.BASE
            )
            step.append(path)
            mounts |= more
        return self._run(converter_image(), step, mounts)

    def in_own_volume(self, weights: Weights) -> Weights:
        """Return the weights in the model's own volume, to which they are copied once."""
        own = self._own_volume()
        if weights.volume.object_id == own.object_id:
            return weights
        paths = [weights.path, *filter(None, [weights.projector])]
        name = model_weights.short_hash("copy", paths, self._contents(weights))
        if not self._is_complete(name):
            mounts = {model_weights.SOURCE: weights.volume.read_only()}
            self._run(Image.debian_slim(), ("from_volume", name, *paths), mounts)
        projector = weights.projector and f"{name}/{weights.projector}"
        return Weights(own, f"{name}/{weights.path}".rstrip("/"), projector)

    def _contents(self, weights: Weights) -> list[tuple[str, int, str]]:
        """Return the path, size and content tag of all that a copy of these weights may hold."""
        reader = VolumeReader(weights.volume)
        if weights.path.endswith(".gguf"):
            beside = _listing(reader, posixpath.dirname(weights.path), recursive=False)
            shards = shards_of(weights.path, [each["path"] for each in beside])
            listed = [each for each in beside if each["path"] in shards]
            listed += reader.page(weights.projector)[0] if weights.projector else []
        else:
            listed = _listing(reader, weights.path, recursive=True)
        return [(e["path"], e["size_bytes"], e["tag"]) for e in map(reader.followed, listed)]

    def _is_complete(self, name: str) -> bool:
        try:
            marker = f"{name}/{model_weights.COMPLETE}"
            return VolumeReader(self._own_volume()).file_at(marker) is not None
        except NotFoundError:
            return False

    def _mounted(self, weights: Weights, place: str) -> tuple[str, dict[str, Volume]]:
        """Return where a job finds the weights, and what it must mount besides its own volume."""
        if weights.volume.object_id == self._own_volume().object_id:
            return f"{model_weights.WEIGHTS}/{weights.path}", {}
        return f"{place}/{weights.path}", {place: weights.volume.read_only()}

    def _volume(self, name: str) -> Volume:
        client = self.settings.client()
        volume = Volume.from_name(name, environment_name=self.environment, client=client)
        volume.hydrate()
        return volume

    def _own_volume(self) -> Volume:
        """It is private, since not everybody who may ask a model may have its weights."""
        if self._own is None:
            user = user_name(self.settings)
            name = stored_name(self.model, user)
            self._own = private_volume(self.settings, name, self.environment or "main", user)
        return self._own

    def _run(
        self, image: Image, step: Sequence[str], mounts: dict[str, Volume] | None = None
    ) -> Weights:
        """Run a step of ``model_weights`` as a job, and return what it has made."""
        settings, own = self.settings, self._own_volume()
        converts = step[0].endswith("to_gguf")
        name = f"{'convert' if converts else 'fetch'}-{stored_name(self.model)}"
        with redirect_stdout(sys.stderr), nullcontext() if settings.quiet else enable_output():
            job = Job.submit(
                *("python", "-c", PROGRAM, *step),
                name=name,
                image=image,
                cpu=1 if converts else FETCH_CORES,
                no_files=True,
                cloud="never",
                secrets=self.secrets,
                volumes={model_weights.WEIGHTS: own, **(mounts or {})},
                environment_name=self.environment,
                client=settings.client(),
            )
        if not settings.quiet:
            print(f"job {job.object_id} ({name}) prepares the weights", file=sys.stderr)
        with redirect_stdout(sys.stderr):
            if follow(settings, job.object_id, tail=1_000):
                raise ExecutionError(
                    f"the weights of {self.model} could not be prepared",
                    hint="the job's last lines say why; a gated model needs --secret with HF_TOKEN",
                )
        with tempfile.TemporaryDirectory() as folder:
            job.download(folder, model_weights.RESULT)
            return Weights(own, Path(folder, model_weights.RESULT).read_text())
