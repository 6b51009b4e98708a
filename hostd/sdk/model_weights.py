"""The jobs that bring a model's weights into a volume, for ``hostctl model serve``.

Each leaves the path of what it has made in ``$HOSTD_OUTPUT``, and does nothing twice.
"""

from __future__ import annotations

import hashlib
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path, PurePosixPath
from typing import TypeVar

from hostd.errors import Error, InvalidError
from hostd.sdk.serving import adapters
from hostd.sdk.serving.files import is_needless, shards_of, wanted_files

WEIGHTS, SOURCE, CONVERTER = "/weights", "/source", "/opt/llama.cpp"
"""The model's own volume, a volume that is read, and llama.cpp's source in its image."""
BASE = "/base"
"""The volume of an adapter's base model, which the adapter's conversion reads."""
RESULT = "weights-path"
COMPLETE = ".complete"
DOWNLOADS_AT_ONCE = 8
RATE_LIMITS_MAX, RATE_LIMIT_S = 3, 300
"""The hub counts requests in windows of five minutes."""
GGUF_HEADER_BYTES_MAX = 64 << 20
"""The names of the tensors follow the vocabulary, which has a few megabytes."""
T = TypeVar("T")


def short_hash(*facts: object) -> str:
    """Return a name for what these facts determine."""
    return hashlib.sha256(repr(facts).encode()).hexdigest()[:12]


def _fill_once(name: str, fill: Callable[[Path], object]) -> str:
    directory = Path(WEIGHTS, name)
    if not (directory / COMPLETE).exists():
        fill(directory)
        (directory / COMPLETE).touch()
    return name


def _past_rate_limit(ask: Callable[[], T]) -> T:
    """Wait out the hub's rate limit, which huggingface_hub does only for downloads."""
    from huggingface_hub.errors import HfHubHTTPError

    for _ in range(RATE_LIMITS_MAX):
        try:
            return ask()
        except HfHubHTTPError as error:
            if error.response.status_code != 429:
                raise
            found = re.search(r"\bt=(\d+)", error.response.headers.get("RateLimit", ""))
        wait_s = min(int(found[1]) if found else 30, RATE_LIMIT_S) + 1
        sys.stderr.write(f"the hub limits the rate of requests; waiting {wait_s} s\n")
        time.sleep(wait_s)
    return ask()


def from_hub(repository: str, revision: str, *include: str) -> str:
    """Download a repository of the Hugging Face hub, through the lab's cache."""
    import huggingface_hub

    summary = _past_rate_limit(lambda: huggingface_hub.model_info(repository, revision=revision))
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


def from_volume(name: str, *paths: str) -> str:
    """Copy directories or GGUF files of ``SOURCE``. They keep their paths below ``name``."""

    def fill(directory: Path) -> None:
        for path in paths:
            for file in _model_files(Path(SOURCE, path)):
                target = directory / file.relative_to(SOURCE)
                target.parent.mkdir(parents=True, exist_ok=True)
                shutil.copyfile(file, target)

    return _fill_once(name, fill)


def _model_files(model: Path) -> list[Path]:
    if not model.is_dir():
        return [model.parent / each for each in shards_of(model.name, os.listdir(model.parent))]
    files = [each for each in model.rglob("*") if each.is_file()]
    if not any(model.glob("*config.json")):  # It is a directory of GGUF files.
        return files
    return [each for each in files if not is_needless(str(each.relative_to(model)))]


def _has_dense_layers(model: Path) -> bool:
    """Return whether a directory of sentence-transformers, or a GGUF file, has projections."""
    if model.is_dir():
        modules = model / "modules.json"
        return modules.exists() and b'.Dense"' in modules.read_bytes()
    with model.open("rb") as file:
        return re.search(rb"dense_\d+\.weight", file.read(GGUF_HEADER_BYTES_MAX)) is not None


def to_gguf(source: str, name: str, number_type: str) -> str:
    """Convert a model of Transformers with llama.cpp's own converter."""
    made, unfinished = Path("/tmp", name), Path(WEIGHTS, f"{name}.unfinished")
    words = [f"{CONVERTER}/convert_hf_to_gguf.py", source, "--outtype", number_type]
    if needs_dense := _has_dense_layers(Path(source)):
        words.append("--sentence-transformers-dense-modules")
    if subprocess.run([sys.executable, *words, "--outfile", made], check=False).returncode:
        raise InvalidError("llama.cpp cannot convert this model; its reason stands above")
    if needs_dense and not _has_dense_layers(made):  # It obeys that flag for few architectures.
        raise InvalidError(
            "llama.cpp leaves out this model's Dense layers, and would give wrong embeddings",
            hint="serve it with --engine vllm, or with --engine command",
        )
    shutil.move(made, unfinished)
    unfinished.rename(Path(WEIGHTS, name))
    return name


def _chat_template(folder: Path) -> str:
    """Return the template that was saved with a tokenizer, or an empty text."""
    if (folder / adapters.TEMPLATE).exists():
        return (folder / adapters.TEMPLATE).read_text(encoding="utf-8")
    if not (settings := folder / "tokenizer_config.json").exists():
        return ""
    template = json.loads(settings.read_bytes()).get("chat_template") or ""
    if isinstance(template, list):
        template = {each["name"]: each["template"] for each in template}.get("default", "")
    return str(template)


def adapter_to_gguf(source: str, name: str, base: str = "") -> str:
    """Convert an adapter of PEFT with llama.cpp's own converter, and keep its chat template.

    Without the base model's directory, the converter reads that model's settings from the hub.
    """
    folder = Path(source)
    config = adapters.for_llama_cpp(adapters.read_config((folder / adapters.CONFIG).read_bytes()))

    def fill(directory: Path) -> None:
        with tempfile.TemporaryDirectory() as staged:
            Path(staged, adapters.CONFIG).write_text(json.dumps(config))
            for each in adapters.WEIGHT_FILES:
                Path(staged, each).symlink_to(folder / each)
            made = Path(staged, adapters.CONVERTED)
            words = [f"{CONVERTER}/convert_lora_to_gguf.py", staged, "--outfile", str(made)]
            words += ["--base", base] if base else []
            if subprocess.run([sys.executable, *words], check=False).returncode:
                text = "llama.cpp cannot convert this adapter; its reason stands above"
                raise InvalidError(text, hint=adapters.MERGE)
            directory.mkdir(exist_ok=True)
            shutil.copyfile(made, directory / adapters.CONVERTED)
        if template := _chat_template(folder):
            (directory / adapters.TEMPLATE).write_text(template, encoding="utf-8")

    return _fill_once(name, fill)


def main() -> None:
    """Run the step that the command line names."""
    known = (from_hub, from_job, from_volume, to_gguf, adapter_to_gguf)
    steps: dict[str, Callable[..., str]] = {each.__name__: each for each in known}
    try:
        path = steps[sys.argv[1]](*sys.argv[2:])
    except Error as error:
        sys.exit("; ".join(filter(None, (f"error: {error.text}", error.hint))))
    Path(os.environ["HOSTD_OUTPUT"], RESULT).write_text(path)
