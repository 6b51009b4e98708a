"""The jobs that bring a model's weights into a volume, for ``hostctl model serve``.

Each leaves the path of what it has made in ``$HOSTD_OUTPUT``, and does nothing twice.
"""

from __future__ import annotations

import hashlib
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from fnmatch import fnmatchcase
from pathlib import Path, PurePosixPath

from hostd.errors import Error, InvalidError

WEIGHTS, SOURCE, CONVERTER = "/weights", "/source", "/opt/llama.cpp"
"""The model's own volume, a volume that is read, and llama.cpp's source in its image."""
RESULT = "weights-path"
COMPLETE = ".complete"
SMALL_FILES = ("*.json", "*.txt", "*.model", "*.jinja", "*.tiktoken", "*.py")
USUAL_QUANTIZATION = "q4_k_m"
DOWNLOADS_AT_ONCE = 8
_SHARD = re.compile(r"-\d{5}-of-\d{5}(?=\.gguf$)")


def gguf_files(names: Sequence[str]) -> list[str]:
    """Return the shards of the one GGUF model among these files, in order; none if there is none.

    Raises:
        InvalidError: there are several, and none has the usual quantization.
    """
    models: dict[str, list[str]] = {}
    for name in sorted(names):
        if name.endswith(".gguf") and "mmproj" not in name:
            models.setdefault(_SHARD.sub("", name), []).append(name)
    usual = [name for name in models if USUAL_QUANTIZATION in name.lower()]
    if len(models) > 1 and len(usual) != 1:
        raise InvalidError(
            f"there are {len(models)} GGUF models: {', '.join(list(models)[:20])}",
            hint="name one: --include GLOB for the hub, or its path in a volume or a job",
        )
    return models[(usual or list(models))[0]] if models else []


def wanted_files(names: Sequence[str], include: Sequence[str]) -> list[str]:
    """Return what an engine needs of a repository, which may have its weights in several formats.

    Raises:
        InvalidError: it has no weights, or ``include`` matches nothing.
    """
    if include:
        if not (chosen := [e for e in names if any(fnmatchcase(e, glob) for glob in include)]):
            raise InvalidError(f"no file matches --include {' '.join(include)}")
        return chosen
    top = [each for each in names if "/" not in each]
    for pattern in ("*.safetensors", "pytorch_model*.bin"):
        if weights := [each for each in top if fnmatchcase(each, pattern)]:
            return weights + [e for e in names if any(fnmatchcase(e, g) for g in SMALL_FILES)]
    if not (chosen := gguf_files(names)):
        raise InvalidError("the repository has no safetensors, PyTorch or GGUF weights")
    return chosen


def short_hash(*facts: object) -> str:
    """Return a name for what these facts determine."""
    return hashlib.sha256(repr(facts).encode()).hexdigest()[:12]


def _fill_once(name: str, fill: Callable[[Path], object]) -> str:
    directory = Path(WEIGHTS, name)
    if not (directory / COMPLETE).exists():
        fill(directory)
        (directory / COMPLETE).touch()
    return name


def from_hub(repository: str, revision: str, *include: str) -> str:
    """Download a repository of the Hugging Face hub, through the lab's cache."""
    import huggingface_hub

    summary = huggingface_hub.model_info(repository, revision=revision)
    files = wanted_files([each.rfilename for each in summary.siblings or ()], include)

    def fill(directory: Path) -> None:
        def download(name: str) -> None:
            huggingface_hub.hf_hub_download(
                repository, name, revision=summary.sha, local_dir=directory
            )

        with ThreadPoolExecutor(DOWNLOADS_AT_ONCE) as pool:
            list(pool.map(download, files))
        shutil.rmtree(directory / ".cache", ignore_errors=True)

    return _fill_once(short_hash(repository, summary.sha, sorted(files)), fill)


def from_job(job_id: str, path: str, name: str) -> str:
    """Copy what a job has written at or below a path."""
    from hostd.sdk.jobs import Job

    _fill_once(name, lambda directory: Job.from_id(job_id).download(directory, path, force=True))
    return str(PurePosixPath(name, path))


def to_gguf(source: str, name: str, number_type: str) -> str:
    """Convert a model of Transformers with llama.cpp's own converter."""
    made, unfinished = Path("/tmp", name), Path(WEIGHTS, f"{name}.unfinished")
    words = (f"{CONVERTER}/convert_hf_to_gguf.py", source, "--outtype", number_type)
    if subprocess.run([sys.executable, *words, "--outfile", made], check=False).returncode:
        raise InvalidError("llama.cpp cannot convert this model; its reason stands above")
    shutil.move(made, unfinished)
    unfinished.rename(Path(WEIGHTS, name))
    return name


def main() -> None:
    """Run the step that the command line names."""
    steps: dict[str, Callable[..., str]] = {e.__name__: e for e in (from_hub, from_job, to_gguf)}
    try:
        path = steps[sys.argv[1]](*sys.argv[2:])
    except Error as error:
        sys.exit("; ".join(filter(None, (f"error: {error.text}", error.hint))))
    Path(os.environ["HOSTD_OUTPUT"], RESULT).write_text(path)
