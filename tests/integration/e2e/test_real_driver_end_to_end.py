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
GRAPHICS_PACKAGES = (
    *("libegl-nvidia0", "libglx-nvidia0", "libnvidia-eglcore", "libnvidia-glcore"),
    *("libnvidia-egl-gbm1", "nvidia-egl-common", "nvidia-vulkan-common", "nvidia-vdpau-driver"),
    *("nvidia-opencl-common", "nvidia-opencl-icd"),
)
LOAD = """
import ctypes, json, sys
for name in sys.argv[1:]:
    ctypes.CDLL(name)
version = ctypes.c_int()
ctypes.CDLL("libcuda.so").cuDriverGetVersion(ctypes.byref(version))
print(json.dumps([version.value, [line.split("/")[-1].strip() for line in open("/proc/self/maps")]]))
"""
LINK = r"""
for library in $(grep -RhoE 'lib\w[-_A-Za-z]*\.so\.[0-9]+' "$@" | sort -u); do
    echo "vendor $library"
    ldd "$(/sbin/ldconfig -p | sed -n "s/^\s*$library .* => //p")"
done
"""
"""This finds each library that a vendor file names, and lists what it links with."""
VENDOR_DIRECTORIES = ("/usr/share/glvnd", "/usr/share/egl", "/etc/vulkan", "/etc/OpenCL")
WITH_VENDOR_FILES = """
for top in /etc /usr/share; do mount -t overlay -o "lowerdir=$0$top:$top" none $top; done
exec "$@"
"""


def output_of(*words, **more):
    return subprocess.run(words, stdout=subprocess.PIPE, text=True, check=True, **more).stdout


@pytest.fixture(scope="module")
def unpacked(tmp_path_factory):
    """The root of the packages' files. apt keeps its lists beside it, and installs nothing."""
    top, apt = tmp_path_factory.mktemp("debian"), require("apt-get")
    wanted = ("Identifier: Packages", "Component: main")
    form = ("--no-release-info", "--format", "$(REPO_URI) $(RELEASE)")
    sources = re.findall(r"(?m)^\S+/debian/ \w+$", output_of(apt, "indextargets", *form, *wanted))
    if not sources:
        leave_out("this system has no mirror of Debian")
    (top / "lists/partial").mkdir(parents=True)
    (top / "own.list").write_text(f"deb {sources[0]} contrib non-free\n")
    places = {"Etc::SourceList": "own.list", "Etc::SourceParts": "none", "State::Lists": "lists"}
    options = [f"-oDir::{name}={top / place}" for name, place in {**places, "Cache": ""}.items()]
    output_of(apt, *options, "update")
    output_of(
        apt, *options, "download", *PACKAGES, *GRAPHICS_PACKAGES, "nvidia-kernel-dkms", cwd=top
    )
    for package in top.glob("*.deb"):
        output_of("dpkg-deb", "--extract", package, top / "root")
    yield top / "root"
    shutil.rmtree(top)


@pytest.fixture(scope="module")
def libraries(unpacked):
    return unpacked / nvidia_host.LIBRARIES / "nvidia/current"


@pytest.fixture(scope="module")
def run_job(unpacked, libraries, tmp_path_factory):
    """This function runs a job on a host that has the packages, and returns its output."""
    version = (libraries / "libcuda.so.1").resolve().name.removeprefix("libcuda.so.")
    driver = SimulatedDriver(tmp_path_factory.mktemp("gpu"), 1, version=version)
    driver.load_module(version)
    usual = driver.directory / "driver" / nvidia_host.LIBRARIES
    shutil.rmtree(usual)
    usual.mkdir()
    # Debian's alternatives link the libraries of nvidia/current into the usual directory.
    for path in (*libraries.glob("*.so.[01]"), *libraries.parents[1].glob("lib*")):
        (usual / path.name).symlink_to(path)
    daemon = DaemonProcess(shared_data_dir())
    daemon.prefix = ["unshare", "-m", "sh", "-ec", WITH_VENDOR_FILES, str(unpacked), *driver.prefix]

    def run(*job):
        done = daemon.hostctl("submit", "--wait", "--no-files", "--gpus=1", *job, timeout_s=300)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    with daemon:
        wait_for("the GPU", lambda: daemon.client().request("GET", "/api/v1/gpus")["items"])
        yield run


def test_a_job_loads_the_libraries_of_debians_driver(libraries, run_job):
    links = sorted(libraries.glob("*.so.1"))
    links.remove(libraries / "libvdpau_nvidia.so.1")  # It needs X11, which the image lacks.
    cuda, mapped = json.loads(run_job("python3", "-c", LOAD, *(each.name for each in links)))
    assert cuda >= 11_000
    assert len(links) >= len(PACKAGES)
    assert {each.resolve().name for each in links} <= set(mapped)


def test_a_job_has_the_graphics_libraries_that_the_vendor_files_name(run_job):
    linked = run_job("sh", "-ec", LINK, "sh", *VENDOR_DIRECTORIES)
    assert set(re.findall(r"(?m)^vendor (.+)", linked)) == {
        *("libEGL_nvidia.so.0", "libGLX_nvidia.so.0"),
        *("libnvidia-egl-gbm.so.1", "libnvidia-opencl.so.1"),
    }
    assert re.search(r"libnvidia-glcore\.so\.[\d.]+ => /", linked)
    assert re.findall(r"\S*nvidia\S* => not found", linked) == []


def test_the_fakes_vendor_files_name_the_libraries_that_the_real_ones_name(unpacked, tmp_path):
    def named_libraries(root):
        files = (*root.glob("usr/share/*/*/*nvidia*.json"), *root.glob("etc/OpenCL/vendors/*"))
        library = re.compile(r"lib[\w-]+\.so\.\d+")
        return {(each.relative_to(root), library.search(each.read_text())[0]) for each in files}

    nvidia_host.add_whole_driver(tmp_path)
    assert set() < named_libraries(tmp_path) <= named_libraries(unpacked)


def test_the_fakes_files_in_proc_have_the_labels_that_the_module_prints(unpacked):
    (source,) = unpacked.glob("usr/src/*/nvidia/nv-procfs.c")
    printed = re.findall(r'seq_printf\(s, "([^"%]+)%', source.read_text().replace(r"\t", "\t"))
    labels = tuple(each.removesuffix("0x") for each in printed)
    lines = (nvidia_host.INFORMATION + nvidia_host.VERSION).splitlines()
    assert [line for line in lines if not line.startswith(labels)] == []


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
