"""Jobs and fakes meet NVIDIA's own files, which are fetched from Debian's non-free and from pip.

Only the kernel module and its device nodes are simulated.
"""

import json
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.cluster.lab import wait_for
from tests.daemon_process import DaemonProcess, shared_data_dir
from tests.fakes import nvidia_host
from tests.fakes.simulated_driver import SimulatedDriver
from tests.support.programs import leave_out, require

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]

FAKES = Path(nvidia_host.__file__).parent
PACKAGES = (
    *("libcuda1", "libnvidia-ml1", "libnvidia-ptxjitcompiler1", "libnvidia-cfg1"),
    *("libnvcuvid1", "libnvidia-encode1", "libnvidia-opticalflow1", "libnvidia-allocator1"),
)
LOAD = """
import ctypes, json, sys
for name in sys.argv[1:]:
    ctypes.CDLL(name)
version = ctypes.c_int()
ctypes.CDLL("libcuda.so").cuDriverGetVersion(ctypes.byref(version))
print(json.dumps([version.value, [line.split("/")[-1].strip() for line in open("/proc/self/maps")]]))
"""


def output_of(*words, **more):
    return subprocess.run(words, stdout=subprocess.PIPE, text=True, check=True, **more).stdout


@pytest.fixture(scope="module")
def libraries(tmp_path_factory):
    """The directory with the libraries. apt keeps its lists there too, and installs nothing."""
    top, apt = tmp_path_factory.mktemp("debian"), require("apt-get")
    wanted = ("Identifier: Packages", "Component: main")
    form = ("--no-release-info", "--format", "$(REPO_URI) $(RELEASE)")
    sources = re.findall(r"(?m)^\S+/debian/ \w+$", output_of(apt, "indextargets", *form, *wanted))
    if not sources:
        leave_out("this system has no mirror of Debian")
    (top / "lists/partial").mkdir(parents=True)
    (top / "own.list").write_text(f"deb {sources[0]} non-free\n")
    places = {"Etc::SourceList": "own.list", "Etc::SourceParts": "none", "State::Lists": "lists"}
    options = [f"-oDir::{name}={top / place}" for name, place in {**places, "Cache": ""}.items()]
    output_of(apt, *options, "update")
    output_of(apt, *options, "download", *PACKAGES, cwd=top)
    for package in top.glob("*.deb"):
        output_of("dpkg-deb", "--extract", package, top / "root")
    yield top / "root" / nvidia_host.LIBRARIES / "nvidia/current"
    shutil.rmtree(top)


def test_a_job_loads_the_libraries_of_debians_driver(libraries, tmp_path_factory):
    version = (libraries / "libcuda.so.1").resolve().name.removeprefix("libcuda.so.")
    driver = SimulatedDriver(tmp_path_factory.mktemp("gpu"), 1, version=version)
    driver.load_module(version)
    usual = driver.directory / "driver" / nvidia_host.LIBRARIES
    shutil.rmtree(usual)
    usual.mkdir()
    links = sorted(libraries.glob("*.so.1"))
    for link in links:  # Debian's alternatives make these links.
        (usual / link.name).symlink_to(link)
    daemon = DaemonProcess(shared_data_dir())
    daemon.prefix = driver.prefix
    with daemon:
        wait_for("the GPU", lambda: daemon.client().request("GET", "/api/v1/gpus")["items"])
        job = ("python3", "-c", LOAD, *(each.name for each in links))
        done = daemon.hostctl("submit", "--wait", "--no-files", "--gpus=1", *job, timeout_s=300)
    assert done.returncode == 0, done.stderr
    cuda, mapped = json.loads(done.stdout)
    assert cuda >= 11_000
    assert len({each.resolve().name for each in links}.intersection(mapped)) == len(PACKAGES)


@pytest.mark.parametrize(("fake", "real"), [("nvml.c", "libnvidia-ml"), ("cuda.c", "libcuda")])
def test_each_function_of_a_fake_is_in_the_real_library(libraries, fake, real):
    names = re.findall(r"(?m)^(?:nvmlReturn_t|CUresult) (\w+)\(", (FAKES / fake).read_text())
    exported = output_of("nm", "-D", "--defined-only", libraries / f"{real}.so.1").split()
    assert names
    assert set(names) - set(exported) == set()


@pytest.mark.parametrize(
    ("fake", "package"), [("nvml", "nvidia-nvml-dev-cu12"), ("cuda", "nvidia-cuda-runtime-cu12")]
)
def test_each_function_of_a_fake_has_nvidias_signature(tmp_path, fake, package):
    output_of(sys.executable, "-m", "pip", "install", "--no-deps", "--target", tmp_path, package)
    (header,) = tmp_path.rglob(f"{fake}.h")
    flags = (f'-DHEADER="{header}"', '-DDIRECTORY=""', "-Werror=missing-prototypes")
    command = ["cc", "-fsyntax-only", *flags, FAKES / f"{fake}.c"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
