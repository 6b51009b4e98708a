"""What the steps of ``doctor --lab`` know about the lab, and the builds that they use for it."""

from __future__ import annotations

import secrets
from dataclasses import dataclass

from hostd.cli.settings import Settings
from hostd.cli.trials.trial import SkippedError, Timer, Trial
from hostd.errors import InvalidError
from hostd.sdk.api import routes
from hostd.sdk.api.replies import GPUInfo, HostInfo
from hostd.sdk.gpus.engine_builds import card_of
from hostd.shared import cuda
from hostd.shared.cuda import Build

MODEL = "hf:HuggingFaceTB/SmolLM2-135M-Instruct"
PULLED = "docker.io/library/busybox:stable"


@dataclass(frozen=True)
class Options:
    """The options of the command."""

    only: tuple[str, ...]
    skip: tuple[str, ...]
    device: str | None
    image: str | None
    model: str | None
    pull: str | None
    time_limit: float | None
    report: str | None
    dry_run: bool


class Lab:
    """The lab's own hosts and GPUs at the start of a run. Cloud instances are left out."""

    def __init__(self, settings: Settings, options: Options) -> None:
        self.settings = settings
        self.options = options
        self.name = f"doctor-{secrets.token_hex(3)}"
        """The name of what this run makes, which no other run has."""
        self.user = settings.api.call(routes.show_session())["name"]
        listed = settings.api.call(routes.list_hosts())["items"]
        self.all_hosts = [e for e in listed if e["role"] != "guest" and e["state"] != "removed"]
        self.hosts = [each for each in self.all_hosts if not why_closed(each)]
        self.gpus = self.list_gpus()
        if options.device == "cuda" and not self.gpus:
            raise InvalidError("--device cuda needs a GPU, and no host has one", hint="hostctl gpu")
        is_real = any(not each["is_simulated"] for each in self.gpus)
        self.device = options.device or ("cuda" if is_real else "cpu")
        self.images: dict[tuple[Build, str], str] = {}
        """The images with PyTorch that have been built, for each architecture of hosts."""
        self.timer = Timer()
        """Each step gets a new one."""

    def trial(self, subject: str = "") -> Trial:
        """Return a trial within the present step."""
        return Trial(self.settings, subject, self.timer)

    def list_gpus(self) -> list[GPUInfo]:
        """Return the present state of the GPUs."""
        own = {each["id"] for each in self.all_hosts}
        listed = self.settings.api.call(routes.list_gpus(), retry=True)["items"]
        return [each for each in listed if each["host_id"] in own]

    def free_gpus(self) -> list[GPUInfo]:
        """Return the GPUs that a check may take."""
        listed = self.list_gpus()
        return [e for e in listed if not (e["closed"] or e["outage"] or e["container_id"])]

    def free_gpu(self) -> GPUInfo:
        """Return one of them. Raises SkippedError."""
        if not (free := self.free_gpus()):
            raise SkippedError("no GPU is free" if self.gpus else "no host has a GPU")
        return free[0]

    def torch_build(self, gpus: list[GPUInfo]) -> Build | None:
        """Return the PyTorch for these GPUs. One build serves the whole lab if it can."""
        if self.device == "cpu":
            return Build(cuda.TORCH, (), cuda.TORCH_VERSION)
        return cuda.torch_for({*map(card_of, self.gpus)}) or cuda.torch_for({*map(card_of, gpus)})

    def caveats(self) -> list[str]:
        """Return what keeps this run from proving real GPUs."""
        simulated = ", ".join(dict.fromkeys(e["host"] for e in self.gpus if e["is_simulated"]))
        found = [f"The NVIDIA driver of {simulated} is simulated."] if simulated else []
        found += [] if self.gpus else ["No host has a GPU."]
        if self.device == "cpu":
            torch = "PyTorch on the CPU" if self.options.image else "the CPU build of PyTorch"
            found.append(
                f"This run uses {torch}, gloo and llama.cpp, so it proves nothing about PyTorch on"
                " a GPU, NCCL or vLLM."
            )
        return found


def why_closed(host: HostInfo) -> str:
    """Return why a host takes no work, or an empty text."""
    if not host["is_connected"]:
        return "not connected"
    return "" if host["state"] == "active" else host["state"]
