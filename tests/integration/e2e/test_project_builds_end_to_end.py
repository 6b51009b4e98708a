"""A project's build compiles CUDA for the lab's GPUs, and installs from private repositories."""

import io
import json
import re
import secrets
import ssl
import subprocess
import tarfile
from pathlib import Path

import pytest

from hostd.errors import PermissionDeniedError
from hostd.runner.project.tool_versions import TESTED
from tests.cluster.lab import wait_for
from tests.daemon_process import DaemonProcess, free_port, shared_data_dir
from tests.etcd import make_certificates
from tests.fakes.nvidia_host import build_library, set_gpu
from tests.fakes.simulated_driver import SimulatedDriver
from tests.support.addresses import addresses_on_a_device
from tests.support.git_servers import add_repository, https_server, ssh_server
from tests.support.job_users import User
from tests.support.projects import add_wheel, package, pyproject, renaming_package, write_files

TOKEN = secrets.token_hex(12)
ORIGIN = ("python", "-c", "import labtools; print(labtools.ORIGIN)")


@pytest.fixture(scope="module")
def address():
    with addresses_on_a_device() as addresses:
        yield addresses[0]


@pytest.fixture(scope="module")
def served(tmp_path_factory, address):
    root = tmp_path_factory.mktemp("served")
    make_certificates(root, [address])
    trusted = Path(ssl.get_default_verify_paths().cafile).read_text()
    (root / "bundle.pem").write_text(trusted + (root / "ca.pem").read_text())
    add_repository(root / "labtools.git", renaming_package("labtools"))
    return root


@pytest.fixture(scope="module")
def daemon(tmp_path_factory, address, served):
    """A host with GPUs of two architectures, which may reach the git servers."""
    driver = SimulatedDriver(tmp_path_factory.mktemp("gpu"), 2)
    set_gpu(driver.directory, next(iter(driver.facts)), capability=86)
    settings = {"runtime.open_addresses": address, "build.ca_bundle": served / "bundle.pem"}
    settings["api.listen"] = f"127.0.0.1:{free_port()}"
    process = DaemonProcess(shared_data_dir(), **settings)
    process.prefix = driver.prefix

    def capabilities():
        gpus = process.client().request("GET", "/api/v1/gpus")["items"]
        return {each["compute_capability"] for each in gpus}

    with process:
        wait_for("the GPUs", lambda: capabilities() == {"8.6", "9.0"})
        yield process


@pytest.fixture
def hostctl(daemon, tmp_path):
    def run(*words, files=None, succeeds=True, **more):
        write_files(tmp_path, files or {})
        more = {"cwd": tmp_path, "stdin": subprocess.DEVNULL, **more}
        done = daemon.hostctl("-y", *words, timeout_s=800, **more)
        assert (done.returncode == 0) == succeeds, done.stdout + done.stderr
        return done

    return run


@pytest.fixture
def submit(hostctl):
    return lambda *words, **more: hostctl("submit", "--wait", "--cpu", "0.1", *words, **more)


def add_torch(folder, cuda):
    """Write a wheel that has what hostd reads of a CUDA build of PyTorch."""
    files = {
        "torch/__init__.py": "",
        "torch/version.py": f"__version__ = '9.0'\ncuda: 'str | None' = '{cuda}'\n",
        "nvidia/cublas/include/of_a_wheel.h": "#define STEP 1\n",
    }
    add_wheel(folder, "torch", files=files)


# --- CUDA -----------------------------------------------------------------------------------------


def test_a_build_knows_the_gpus_and_keeps_no_compiler_that_it_has_not_called(hostctl, tmp_path):
    setup = 'echo "$TORCH_CUDA_ARCH_LIST $FORCE_CUDA" > ../seen; command -v nvcc; command -v ninja'
    line = (
        "cat own ~/seen; (ls /opt /usr/local; env) | grep -E '^cuda|hostd-(cuda|ninja)|FORCE_'; :"
    )
    files = {".git/HEAD": "", "runs/own": "file\n"}
    words = ("shell", "--project", "--setup", setup, "-c", line)
    assert hostctl(*words, files=files, cwd=tmp_path / "runs").stdout == "file\n8.6;9.0+PTX 1\n"


KERNEL = "#include <of_a_wheel.h>\n__global__ void add(int *out) { out[threadIdx.x] += STEP; }\n"
SETUP_PY = """\
import os, subprocess
import torch
from setuptools import Extension, setup
from setuptools.command.build_ext import build_ext

class WithNvcc(build_ext):
    def build_extension(self, extension):
        home = os.environ["CUDA_HOME"]
        names = os.environ["TORCH_CUDA_ARCH_LIST"].removesuffix("+PTX").replace(".", "").split(";")
        flags = [f"-gencode=arch=compute_{each},code=sm_{each}" for each in names]
        subprocess.check_call([f"{home}/bin/nvcc", *flags, "-Xcompiler", "-fPIC", "-c", "add.cu"])
        target = self.get_ext_fullpath(extension.name)
        os.makedirs(os.path.dirname(target), exist_ok=True)
        subprocess.check_call(["c++", "-shared", "add.o", f"-L{home}/lib64", "-lcudart", "-o", target])

setup(name="labkernel", py_modules=[], ext_modules=[Extension("add", ["add.cu"])], cmdclass={"build_ext": WithNvcc})
"""


@pytest.mark.long
@pytest.mark.timeout(1_800)
@pytest.mark.parametrize("cuda", ["12.6", "13.0"])
def test_an_extension_is_compiled_once_by_the_nvcc_of_its_pytorch(submit, tmp_path, cuda):
    add_torch(tmp_path / "wheels", cuda)
    listed = "./wheels/torch-9.0-py3-none-any.whl\nnvidia-cuda-cuobjdump\n"
    files = {"requirements.txt": listed, "setup.py": SETUP_PY, "add.cu": KERNEL}
    line = "$(find /usr/local/lib -name cuobjdump) --list-elf add.*.so && nvcc --version"
    line += " && ninja --version && python -c 'import ctypes, sys; ctypes.CDLL(sys.argv[1])' ./*.so"
    said = submit("--project", "--gpus", "1", line, files=files).stdout
    assert set(re.findall(r"sm_\d+", said)) == {"sm_86", "sm_90"}
    assert f"release {cuda}," in said
    # nvcc writes its process id into each object, so only a cached one has the same bytes.
    stamp = "sha256sum add.o"
    first = submit("--project", stamp).stdout
    more = {"requirements.txt": f"{listed}six\n"}
    assert submit("--project", f"python -m six && {stamp}", files=more).stdout == first


@pytest.mark.long
@pytest.mark.timeout(1_800)
def test_an_older_nvcc_compiles_an_older_pybind11_and_links_the_driver(submit, tmp_path):
    add_torch(tmp_path, "12.1")
    code = '#include <pybind11/pybind11.h>\n#include <cuda.h>\nextern "C" int go() { return cuInit(0); }'
    setup = "pip install ./torch*.whl pybind11==2.11.1; nvcc -std=c++17 -shared -Xcompiler -fPIC"
    setup += " $(python -m pybind11 --includes) go.cu -lcuda -o /opt/go.so"
    job = ("python", "-c", "import ctypes; print(ctypes.CDLL('/opt/go.so').go())")
    assert submit("--gpus", "1", "--setup", setup, *job, files={"go.cu": code}).stdout == "0\n"


@pytest.mark.long
@pytest.mark.timeout(1_800)
def test_a_wheel_that_was_compiled_earlier_gets_the_runtime(submit, tmp_path):
    build_library(tmp_path / "libcudart.so", "libcudart.so.12")
    link = ["cc", "-shared", "-Wl,--no-as-needed", "-L.", "-lcudart", "-o", "splat.so"]
    subprocess.run(link, cwd=tmp_path, check=True)
    module = "import ctypes; ctypes.CDLL(__file__.replace('splat.py', 'lib.so')); print('loaded')"
    files = {"lib.so": (tmp_path / "splat.so").read_bytes(), "splat.py": module}
    add_wheel(tmp_path, "splat", files=files)
    assert submit("--setup", "pip install ./splat*.whl", "python -Im splat").stdout == "loaded\n"


@pytest.mark.long
def test_a_pytorch_for_which_there_is_no_nvcc_gets_a_hint(submit, tmp_path):
    add_torch(tmp_path, "11.8")
    said = submit("--setup", "pip install ./torch*.whl; nvcc -V", "true", succeeds=False).stderr
    assert re.search("hint: .* --image that has nvcc", said)


@pytest.fixture
def _fastattn(tmp_path):
    with tarfile.open(tmp_path / "fastattn-1.0.tar.gz", "w:gz") as archive:
        for name, text in renaming_package("fastattn").items():
            member = tarfile.TarInfo(f"fastattn-1.0/{name}")
            member.size = len(text)
            archive.addfile(member, io.BytesIO(text.encode()))


@pytest.mark.long
@pytest.mark.usefixtures("_fastattn")
def test_a_package_that_renames_its_wheel_installs_in_a_dockerfile_and_by_pip(submit):
    words = "fastattn --no-index -f . --no-build-isolation"
    new_pip = "FROM debian_slim\nRUN pip install -U pip\n"
    files = {"Dockerfile": f"{new_pip}COPY *.gz .\nRUN pip install {words}"}
    origin = ("python", "-c", "import fastattn; print(fastattn.ORIGIN)")
    assert submit("--image", "Dockerfile", *origin, files=files).stdout == "source\n"
    done = submit("--image", "Dockerfile", "--pip", words, *origin, files={"Dockerfile": new_pip})
    assert done.stdout == "source\n"


@pytest.mark.long
@pytest.mark.usefixtures("_fastattn")
def test_a_wheel_is_built_again_for_another_pytorch_but_not_for_one_more_package(submit, tmp_path):
    def built_at(cuda, *dependencies):
        add_torch(tmp_path / cuda, cuda)
        torch = f"torch @ file:///root/job/{cuda}/torch-9.0-py3-none-any.whl"
        text = pyproject("study", torch, *dependencies, more="[tool.uv]\npackage = false")
        setup = "pip install --no-index -f . fastattn --no-build-isolation"
        words = ("--setup", setup, "python", "-c", "import fastattn; print(fastattn.BUILT_AT)")
        return submit("--project", *words, files={"pyproject.toml": text}).stdout

    first = built_at("12.6")
    assert built_at("12.6", "six") == first
    assert built_at("13.0") != first


@pytest.mark.long
@pytest.mark.timeout(1_800)
def test_the_doctor_compiles_an_extension_with_the_real_pytorch(hostctl):
    found = json.loads(hostctl("doctor", "--lab", "--only=extension", "--json").stdout)
    assert found["steps"] == {"install": "passed", "extension": "passed in part"}
    assert "compiled for sm_86,sm_90, and a job loads it" in found["items"][1]["found"]


# --- private repositories -------------------------------------------------------------------------


@pytest.fixture(scope="module")
def https(daemon, served, address):
    with https_server(served, address, TOKEN) as server:
        login = f"GIT_CREDENTIALS=https://ada:{TOKEN}@{server}"
        daemon.hostctl("secret", "create", "git", login, check=True)
        yield f"labtools @ git+https://{server}/labtools.git"


@pytest.fixture
def search(daemon, hostctl):
    """Return where a text is among the files and variables of a build's image, and in the logs."""

    def run(done, text):
        image = re.findall(r"(?m)^image (im-\w+)", done.stderr)[-1]
        # Reading all of Debian's packages through the lazy file system would take a minute.
        files = "/ /usr/local -xdev -path /usr -prune -o -path /var/lib -prune -o -type f"
        line = f"find {files} -exec grep -lF -e {text} {{}} +; env"
        found = hostctl("shell", image, "-c", f"{line} | grep -F -e {text}; :").stdout.split()
        logs = {"client": done.stderr, "daemon": daemon.log_path.read_text()}
        for build in daemon.client().request("GET", "/api/v1/builds?limit=2")["items"]:
            shown = hostctl("logs", build["id"])
            logs[build["id"]] = shown.stdout + shown.stderr
        return found + [name for name, log in logs.items() if text in log]

    return run


def test_a_token_installs_a_dependency_and_is_in_no_image_or_log(submit, https, search):
    words = ("--build-secret", "git", "--pip", https, "--setup", "echo $GIT_CREDENTIALS")
    done = submit(*words, *ORIGIN)
    assert done.stdout == "source\n"
    assert "https://ada:(hidden)@" in done.stderr
    assert search(done, TOKEN) == []


@pytest.mark.usefixtures("https")
@pytest.mark.parametrize(
    ("line", "place"),
    [
        ("echo ${GIT_CREDENTIALS#*:*:} > ~/.netrc", "/root/.netrc"),
        pytest.param(
            "export A=${GIT_CREDENTIALS#*:*:}", "the image's variables", marks=pytest.mark.long
        ),
    ],
)
def test_a_step_that_keeps_a_token_makes_no_image(submit, line, place):
    said = submit("--build-secret", "git", "--setup", line, "true", succeeds=False).stderr
    assert f"has written the secret GIT_CREDENTIALS into {place}" in said


@pytest.fixture(scope="module")
def colleague(daemon, tmp_path_factory):
    daemon.hostctl("user", "add", "bo", check=True)
    user = User(daemon, "bo", tmp_path_factory.mktemp("users") / "bo")
    yield user
    user.client.close()


@pytest.mark.usefixtures("https")
def test_a_step_cannot_name_the_secret_of_another_user(daemon, colleague):
    (secret,) = daemon.client().request("GET", "/api/v1/secrets")["items"]
    step = {"op": "project", "title": "a", "identity": "a", "secrets": [secret["id"]]}
    step["plan"] = {"tool": "setup", "root": "/a"}
    recipe = {"steps": [{"op": "from", "image": "debian_slim"}, step]}
    with pytest.raises(PermissionDeniedError):
        list(colleague.client.lines("POST", "/api/v1/builds", {"recipe": recipe}))


PYTHON = 'requires-python = ">=3.11"\n'
TOOLS = {
    "uv pip": PYTHON,
    "uv": f"{PYTHON}[tool.uv]\npackage = false",
    "poetry": f"{PYTHON}[tool.poetry]\npackage-mode = false",
}


@pytest.mark.long
@pytest.mark.parametrize("tool", TOOLS)
def test_each_tool_takes_the_token_and_a_colleague_gets_nothing(
    submit, https, search, colleague, tool
):
    files = {"pyproject.toml": pyproject("study", https, more=TOOLS[tool], backend="")}
    done = submit("--project", "--build-secret", "git", *ORIGIN, files=files)
    assert done.stdout == "source\n"
    assert search(done, TOKEN) == []
    # The search does find the installed module, but no clone of its repository.
    assert {Path(each).name.split(".")[0] for each in search(done, "BUILT_AT")} == {"labtools"}
    said = submit("--project", *ORIGIN, env=colleague.env, succeeds=False).stderr
    assert re.search("hint: .*--build-secret", said), said


@pytest.fixture(scope="module")
def ssh(tmp_path_factory, served, address):
    with ssh_server(tmp_path_factory.mktemp("ssh"), address) as (server, env):
        yield f"labtools @ git+ssh://git@{server}{served}/labtools.git", env


@pytest.mark.long
@pytest.mark.parametrize("tool", ["uv", "poetry"])
def test_an_agent_installs_a_dependency_from_a_real_sshd(submit, ssh, search, tool):
    requirement, env = ssh
    files = {"pyproject.toml": pyproject("study", requirement, more=TOOLS[tool], backend="")}
    done = submit("--project", "--build-ssh", *ORIGIN, files=files, env=env)
    assert done.stdout == "source\n"
    assert search(done, Path(env["HOME"], "user").read_text().splitlines()[4]) == []
    assert search(done, Path(env["HOME"], "host.pub").read_text().split()[1]) == []


@pytest.mark.long
def test_ssh_needs_the_option_and_a_known_server(submit, ssh, tmp_path_factory):
    requirement, env = ssh
    said = submit("--pip", requirement, "true", env=env, succeeds=False).stderr
    assert re.search("hint: .*--build-ssh lends", said)
    stranger = {**env, "HOME": str(tmp_path_factory.mktemp("home"))}
    said = submit("--build-ssh", "--pip", requirement, "true", env=stranger, succeeds=False).stderr
    assert re.search("hint: .*known_hosts", said)
    words = ("--build-ssh", "--requirements", "r.txt", *ORIGIN)
    assert submit(*words, files={"r.txt": requirement}, env=env).stdout == "source\n"


# --- a README's lines, and the tools --------------------------------------------------------------


@pytest.mark.long
@pytest.mark.parametrize("more", ["", "[tool.uv]\npackage = true"], ids=["pip", "uv"])
def test_the_lines_for_a_venv_keep_the_project(submit, more):
    lines = ("uv venv", "source .venv/bin/activate && uv pip install six")
    files = package("labtools", more=more)
    files["run.sh"] = (
        "set -e; source .venv/bin/activate; python -m six; python -c 'import labtools'"
    )
    done = submit("--project", *(f"--setup={each}" for each in lines), "run.sh", files=files)
    assert "leave that line out" not in done.stderr


@pytest.mark.long
def test_the_name_venv_stays_free_unless_a_setup_uses_it(submit):
    files = package("labtools", more="[tool.uv]\npackage = true")
    files["run.sh"] = "python -m venv --without-pip .venv && echo made"
    assert submit("--project", "run.sh", files=files).stdout == "made\n"
    setup = "--setup=source .venv/bin/activate"
    done = submit("--project", setup, ".venv/bin/python", "-c", "import labtools; print('found')")
    assert done.stdout == "found\n"


@pytest.mark.long
def test_uv_run_in_a_setup_installs_its_group(submit):
    files = package(
        "labtools", more='[dependency-groups]\nplot = ["six"]\n[tool.uv]\npackage = true'
    )
    line = "uv run --group plot python -c 'import six; print(six.__name__)'"
    assert submit("--project", "--setup", line, line, files=files).stdout == "six\n"


@pytest.mark.long
@pytest.mark.parametrize(
    ("of_lab", "required", "version"),
    [("", ">=0.5", TESTED["uv"]), ("0.13.17", ">=0.5", "0.13.17"), ("", "0.13.17", "0.13.17")],
)
def test_the_lab_and_the_project_choose_the_version_of_uv(submit, of_lab, required, version):
    files = {"Dockerfile": f'FROM debian_slim\nENV HOSTD_UV_VERSION="{of_lab}"'}
    more = f'{TOOLS["uv"]}\nrequired-version = "{required}"'
    files["pyproject.toml"] = pyproject("study", more=more, backend="")
    done = submit("--project", "--image", "Dockerfile", "uv", "--version", files=files)
    assert done.stdout.split()[1] == version
