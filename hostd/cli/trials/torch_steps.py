"""The steps that install PyTorch, train on each GPU, and run an all-reduce."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any

from hostd.cli.trials.lab import Lab
from hostd.cli.trials.machine_steps import OPEN_THE_PORT
from hostd.cli.trials.programs import all_reduce, training
from hostd.cli.trials.trial import (
    FailedError,
    Finding,
    SkippedError,
    Steps,
    Trial,
    python_command,
    side_by_side,
)
from hostd.sdk.api.replies import GPUInfo, HostInfo
from hostd.shared import cuda
from hostd.shared.cuda import Build
from hostd.shared.gpu_kinds import kind_of

FIXES = {
    "system not yet initialized": "start nvidia-fabricmanager on the host, in the driver's version",
    "is_available|no kernel image": "use a build of PyTorch that suits this driver and GPU, which"
    " hostctl doctor names, and check nvidia-smi on the host",
    "InvalidCxxCompiler|Failed to find C compiler": "torch.compile needs gcc and g++ in the image",
    "No module named 'torch'": "--image must have PyTorch",
    "Bus error|shared memory": "the DataLoader lacks shared memory: free memory on this host",
    "gives wrong results": "cordon this host, and check its dmesg for Xid and memory errors",
}
_APP = """\
import hostd

app = hostd.App("doctor")

@app.function(image=hostd.Image.debian_slim().run_commands({line!r}), hosts={hosts!r})
def torch():
    pass
"""


def _architecture(lab: Lab, host: HostInfo) -> str:
    """Return a host's architecture. One that has not reported is taken to be like the first."""
    reported = (each["usage"]["architecture"] for each in (host, *lab.all_hosts) if each["usage"])
    return next(filter(None, reported), "")


def _builds(lab: Lab) -> list[tuple[Build, str]]:
    """Return the builds of PyTorch that the lab needs, each with the architecture of its hosts."""
    of_hosts = {each["id"]: _architecture(lab, each) for each in lab.all_hosts}
    wanted = [(lab.torch_build([each]), of_hosts[each["host_id"]]) for each in lab.gpus]
    if lab.device == "cpu":
        wanted += [
            (lab.torch_build([]), _architecture(lab, each)) for each in lab.hosts or lab.all_hosts
        ]
    found = dict.fromkeys((build, architecture) for build, architecture in wanted if build)
    return [] if lab.options.image else list(found)


def _is_default(build: Build) -> bool:
    return build.cuda[:1] == (cuda.CURRENT_CUDA,)


def downloads(lab: Lab) -> Iterator[str]:
    """Yield what the installation downloads."""
    for build, _ in _builds(lab):
        source = "the lab's package index" + (
            "" if _is_default(build) else f" or {cuda.TORCH_INDEX}"
        )
        yield f"{build.title}, from {source} ({'several GB' if build.cuda else 'about 200 MB'})"


def install(lab: Lab) -> Steps:
    """Build an image for each build of PyTorch that the lab needs."""
    trial = lab.trial()
    if lab.options.image:
        yield trial.say("skip", f"PyTorch comes from the image {lab.options.image}")
    elif not _builds(lab):
        fix = f"install {cuda.newer_driver(cuda.CURRENT_CUDA)}"
        yield trial.say("fail", f"PyTorch {cuda.TORCH_VERSION} runs on none of the GPUs", fix)
    for build, architecture in _builds(lab):
        fix = "let the hosts reach the package index, by their pip.conf or a proxy, or give --image"
        yield from trial.attempt(_install(lab, trial, build, architecture), fix)


def _install(lab: Lab, trial: Trial, build: Build, architecture: str) -> Steps:
    line = f"pip install numpy torch=={build.version}"
    if not _is_default(build):  # The lab's own index may have it, and be all that a host reaches.
        package, *index = cuda.torch_arguments(build)
        line = f"pip install numpy {package} || pip install numpy {package} {' '.join(index)}"
    hosts = [each["id"] for each in lab.all_hosts if _architecture(lab, each) == architecture]
    app = _APP.format(line=line, hosts=hosts)
    yield from trial.hostctl("build", "doctor.py", files={"doctor.py": app})
    image = lab.images[build, architecture] = re.findall(r"\bim-\w+", "\n".join(trial.log))[-1]
    yield trial.say("ok", f"{build.title} is in the image {image}")


def _image(lab: Lab, gpus: list[GPUInfo], architecture: str) -> str:
    if lab.options.image:
        return lab.options.image
    if (build := lab.torch_build(gpus)) is None:
        raise SkippedError(f"no build of PyTorch {cuda.TORCH_VERSION} runs on all these GPUs")
    if (build, architecture) not in lab.images:
        raise SkippedError(f"the step install has not made an image with {build.title}")
    return lab.images[build, architecture]


def gpu_groups(lab: Lab) -> list[tuple[HostInfo, list[GPUInfo]]]:
    """Return each host's free GPUs by model. In a lab without GPUs, each host has one group."""
    if not lab.gpus:
        return [(each, []) for each in lab.hosts]
    free = lab.free_gpus()
    return [
        (host, [each for each in free if (each["host_id"], each["model"]) == (host["id"], model)])
        for host in lab.hosts
        for model in dict.fromkeys(each["model"] for each in free if each["host_id"] == host["id"])
    ]


def placement(lab: Lab, host: HostInfo, gpus: list[GPUInfo]) -> dict[str, Any]:
    """Return the options of a job that runs PyTorch on these GPUs of a host."""
    wish = f"{kind_of(gpus[0]['model'])}:{len(gpus)}" if gpus else None
    return {
        "hosts": [host["id"]],
        "gpu": wish,
        "image": _image(lab, gpus, _architecture(lab, host)),
    }


def train(lab: Lab) -> Steps:
    """Train a compiled model on each free GPU."""
    groups, trials = gpu_groups(lab), []
    tried = {(gpu["host_id"], gpu["id"]) for _, gpus in groups for gpu in gpus}
    for gpu in lab.list_gpus():
        if (gpu["host_id"], gpu["id"]) not in tried:
            why = f"its host is {gpu['closed']}" if gpu["closed"] else "it is in use"
            why = gpu["outage"]["reason"] if gpu["outage"] else why
            yield Finding(gpu["host"], "skip", f"GPU {gpu['minor']} is not tried: {why}")
    for host, gpus in groups:
        trial, fix = lab.trial(host["name"]), "check nvidia-smi and dmesg on this host"
        trials.append(trial.attempt(_train(lab, trial, host, gpus), fix, FIXES))
    yield from side_by_side(trials)


def _train(lab: Lab, trial: Trial, host: HostInfo, gpus: list[GPUInfo]) -> Steps:
    count = len(gpus) or 1
    # A kernel from the lab's cache would hide a compiler that does not work.
    env = {"TORCHINDUCTOR_CACHE_DIR": "/tmp/inductor", "TRITON_CACHE_DIR": "/tmp/triton"}
    command = python_command(training, lab.device, count)
    job = yield from trial.submit("torch", command, env=env, **placement(lab, host, gpus))
    results = yield from trial.results(job)
    _expect(results, count)
    for number, each in enumerate(results):
        where = f"GPU {gpus[number]['minor']}" if gpus else "the CPU"
        where = f"the CPU in place of {where}" if gpus and each["device"] == "cpu" else where
        how = "torch.compile and a DataLoader" if each["is_compiled"] else "a DataLoader"
        text = f"PyTorch {each['version']} trains with {how} on {where} in {each['took_s']:.1f} s"
        yield trial.say("ok", text)
        if not each["is_compiled"]:
            yield trial.say("skip", f"{where} is too old for torch.compile")


def reduce_between_cards(lab: Lab) -> Steps:
    """Run an all-reduce between the free GPUs of each host."""
    fix = (
        "if NCCL hangs or sums wrongly, turn off the IOMMU or PCIe ACS on this host, or give jobs"
        " --env NCCL_P2P_DISABLE=1"
    )
    if not (groups := gpu_groups(lab)):
        raise SkippedError("no GPU is free")
    busy = {each["host_id"] for each in lab.gpus} - {host["id"] for host, _ in groups}
    groups += [(host, []) for host in lab.hosts if host["id"] in busy]  # They count as skipped.
    trials = [(lab.trial(host["name"]), host, gpus) for host, gpus in groups]
    yield from side_by_side(e[0].attempt(_between_cards(lab, *e), fix, FIXES) for e in trials)


def _between_cards(lab: Lab, trial: Trial, host: HostInfo, gpus: list[GPUInfo]) -> Steps:
    if len(gpus) < 2:
        raise SkippedError("it needs two free GPUs of one model")
    between = f"{len(gpus)} {'GPUs' if lab.device == 'cuda' else 'processes in place of GPUs'}"
    yield from _reduce(lab, trial, between, len(gpus), nodes=1, **placement(lab, host, gpus))


def reduce_between_hosts(lab: Lab) -> Steps:
    """Run an all-reduce between one GPU of each host. A gang has only one architecture."""
    for architecture in dict.fromkeys(_architecture(lab, each) for each in lab.hosts) or ("",):
        trial = lab.trial()
        yield from trial.attempt(_between_hosts(lab, trial, architecture), OPEN_THE_PORT, FIXES)


def _between_hosts(lab: Lab, trial: Trial, architecture: str) -> Steps:
    hosts = [each for each in lab.hosts if _architecture(lab, each) == architecture]
    groups = [(host, gpus) for host, gpus in gpu_groups(lab) if host in hosts]
    names = {host["id"]: host["name"] for host, _ in groups}
    gpus = [each for _, own in groups for each in own]
    if lab.device == "cpu" and len(names) < 2:
        names, gpus = {each["id"]: each["name"] for each in hosts}, []
    if len(names) < 2:
        kind = f" {architecture}" if len(hosts) < len(lab.hosts) else ""
        raise SkippedError(
            f"it needs two{kind} hosts{' with a free GPU' if lab.device == 'cuda' else ''}"
        )
    place = {"nodes": len(names), "spread": True, "hosts": list(names), "gpu": 1 if gpus else None}
    between = ", ".join(names.values())
    image = _image(lab, gpus, architecture)
    yield from _reduce(lab, trial, between, len(names), image=image, **place)


def _reduce(lab: Lab, trial: Trial, between: str, count: int, **place: Any) -> Steps:
    torchrun = ["python3", "-m", "torch.distributed.run", "--no-python"]
    command = [*torchrun, *python_command(all_reduce, lab.device)]
    job = yield from trial.submit("all-reduce", command, **place)
    results = yield from trial.results(job)
    _expect(results, count)
    transports = " and ".join(sorted({name for each in results for name in each["transports"]}))
    way = f"{results[0]['backend']} over {transports or 'a transport that it did not log'}"
    rate = min(each["bytes_per_s"] for each in results) / 1e9
    yield trial.say("ok", f"the sums are right between {between}: {way}, {rate:.2f} GB/s")


def _expect(results: list[dict[str, Any]], count: int) -> None:
    if len(results) != count:
        raise FailedError(f"the job has reported {len(results)} of {count} results")
