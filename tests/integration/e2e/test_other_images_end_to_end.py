"""The options that install packages work on images that other people have set up."""

import re
import secrets
import subprocess

import pytest

from tests.support.projects import add_wheel, pyproject, write_files

UNMARKED = """FROM debian_slim AS system
FROM scratch
COPY --from=system / /
ENV PATH=/usr/local/bin:/usr/sbin:/usr/bin
"""
"""Like PyTorch's official image, it has a distribution's Python that is externally managed."""
IN_VENV = "RUN python3 -m venv {} /opt/env\nENV PATH=/opt/env/bin:$PATH\n"
NO_PIP = "RUN dpkg -r --force-depends python3-pip python3-venv python3.11-venv\n"
IMAGES = {
    "a venv without pip": UNMARKED + IN_VENV.format("--without-pip"),
    "no pip anywhere": UNMARKED + IN_VENV.format("--without-pip") + NO_PIP,
    "another user": UNMARKED + IN_VENV.format("") + "USER nobody\n",
}
PINNED_BY = {
    "variable": "ENV PIP_CONSTRAINT=/pins.txt\n",
    "pip.conf": "RUN printf '[global]\\nconstraint = /pins.txt\\n' >/etc/pip.conf\n",
}
VERSION = ("python3", "-c", "import torch; print(torch.__version__)")


@pytest.fixture
def submit(daemon, tmp_path):
    def run(dockerfile, *words, files=None, succeeds=True):
        write_files(tmp_path, {"Dockerfile": dockerfile, **(files or {})})
        start = ("submit", "--wait", "--cpu", "0.1", "--image", "Dockerfile")
        done = daemon.hostctl(*start, *words, cwd=tmp_path, stdin=subprocess.DEVNULL, timeout_s=600)
        assert (done.returncode == 0) == succeeds, done.stdout + done.stderr
        return done

    return run


@pytest.fixture
def vendors(tmp_path):
    """An image with its own PyTorch, and another in /public. No step after it is cached."""
    site = "usr/local/lib/python3.11/dist-packages"
    files = {
        "torch/__init__.py": f"__version__ = '8.0+nv'  # {secrets.token_hex()}",
        "torch/version.py": "__version__ = '8.0+nv'",
        "torch-8.0+nv.dist-info/METADATA": "Metadata-Version: 2.1\nName: torch\nVersion: 8.0+nv\n",
    }
    record = "torch-8.0+nv.dist-info/RECORD"
    files[record] = "".join(f"{each},,\n" for each in (*files, record))
    write_files(tmp_path / "vendor" / site, files)
    (tmp_path / "vendor/pins.txt").write_text("torch==8.0+nv\n")
    public = tmp_path / "vendor/public"
    add_wheel(public, "torch", files={"torch/__init__.py": "__version__ = '9.0'"})
    add_wheel(public, "soundkit", "torch==9.0")
    add_wheel(public, "anykit", "torch")
    return "FROM debian_slim\nENV PIP_BREAK_SYSTEM_PACKAGES=0\nCOPY vendor /\n"


def listed(package):
    """A list for uv, which takes its packages only from the image."""
    return {"requirements.txt": f"--no-index\n-f file:///public\n{package}\n"}


def test_pip_installs_into_a_managed_python_and_warns_of_a_replaced_pytorch(submit, vendors):
    done = submit(vendors, "--pip", "soundkit --no-index -f /public", *VERSION)
    assert done.stdout == "9.0\n"
    assert "\nwarning: this step replaces the image's PyTorch 8.0+nv with 9.0" in done.stderr


@pytest.mark.long
@pytest.mark.parametrize("image", IMAGES)
@pytest.mark.parametrize("option", ["--pip=six", "--project"])
def test_a_package_is_installed_however_python_was_set_up(submit, image, option):
    words = (option, "python3", "-c", "import six; print(six.__file__)")
    done = submit(IMAGES[image], *words, files={"requirements.txt": "six\n"})
    assert done.stdout.startswith("/opt/env/")


@pytest.mark.long
def test_apt_installs_for_an_image_of_another_user(submit):
    done = submit("FROM debian_slim\nUSER nobody\n", "--apt", "hello", "hello && id -un")
    assert done.stdout == "Hello, world!\nnobody\n"


@pytest.mark.long
@pytest.mark.parametrize("way", PINNED_BY)
def test_a_project_follows_the_images_constraints(submit, vendors, way):
    image = vendors + PINNED_BY[way]
    said = submit(image, "--project", "true", files=listed("soundkit"), succeeds=False).stderr
    command = re.search(r"hint: a constraint pins .*--setup '(.*) PACKAGE'", said)[1]
    done = submit(image, "--setup", f"{command} -r requirements.txt", *VERSION)
    assert done.stdout == "9.0\n"


@pytest.mark.long
def test_a_project_keeps_the_pytorch_that_a_venv_inherits(submit, vendors):
    image = vendors + IN_VENV.format("--system-site-packages")
    done = submit(image, "--project", *VERSION, files=listed("anykit"))
    assert done.stdout == "8.0+nv\n"
    assert "the image's PyTorch" not in done.stderr


@pytest.mark.long
def test_a_projects_own_environment_is_said_to_hide_pytorch(submit, vendors):
    files = {"pyproject.toml": pyproject("study", more="[tool.uv]\npackage = false", backend="")}
    done = submit(vendors + PINNED_BY["variable"], "--project", "true", files=files)
    assert "warning: this step hides the image's PyTorch 8.0+nv" in done.stderr
