"""A job has what its ``--setup`` has built or installed, and a rerun has what was sent last."""

import json
import os
import subprocess
import zipfile

import pytest

from tests.daemon_process import DaemonProcess, shared_data_dir
from tests.support.projects import write_files, write_outdated_table

pytestmark = pytest.mark.long

BUILD = ("python", "-c", "import kit; print(kit.BUILD)")


@pytest.fixture(scope="module")
def daemon():
    with DaemonProcess(shared_data_dir()) as process:
        yield process


@pytest.fixture
def hostctl(daemon, tmp_path):
    def run(*words, at=".", files=None, succeeds=True):
        write_files(tmp_path, files or {})
        done = daemon.hostctl("-y", *words, cwd=tmp_path / at, timeout_s=800)
        assert (done.returncode == 0) == succeeds, done.stderr
        return done

    return run


@pytest.fixture
def submit(hostctl):
    return lambda *words, **more: hostctl("submit", "--wait", "--cpu", "0.1", *words, **more)


def add_build(folder, version, name="kit"):
    """Write a wheel whose ``BUILD`` is the name of its folder and its version."""
    folder.mkdir(exist_ok=True)
    info = f"{name}-{version}.dist-info"
    files = {
        f"{name}.py": f"BUILD = '{folder.name} {version}'",
        f"{info}/METADATA": f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n",
        f"{info}/WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
    }
    files[f"{info}/RECORD"] = "".join(f"{path},,\n" for path in (*files, f"{info}/RECORD"))
    with zipfile.ZipFile(folder / f"{name}-{version}-py3-none-any.whl", "w") as wheel:
        for path, text in files.items():
            wheel.writestr(path, text)


# --- files ----------------------------------------------------------------------------------------


def test_what_make_builds_takes_the_place_of_the_outdated_upload(submit, hostctl, tmp_path):
    write_outdated_table(tmp_path)
    options = ("--apt", "make", "--setup", "make")

    assert submit(*options, "cat", "table.out").stdout == "new\n"
    assert submit(*options, "cat", "table.out").stdout == "new\n"
    assert submit(*options, "cat", "table.out", files={"table.in": "next\n"}).stdout == "next\n"
    assert hostctl("shell", "--project", *options, "-c", "cat table.out").stdout.strip() == "next"


def test_a_touch_rebuilds_what_a_cached_make_has_found_up_to_date(submit, hostctl, tmp_path):
    write_outdated_table(tmp_path)
    words = ("--apt", "make", "--setup", "make", "cat", "table.out")
    os.utime(tmp_path / "table.in", (1_000, 1_000))
    assert submit(*words).stdout == "old\n"  # As on a plain machine.
    assert "(cached)" in submit(*words).stderr
    os.utime(tmp_path / "table.out", (999, 999))
    assert submit(*words).stdout == "new\n"


def test_a_job_has_the_directory_that_its_setups_leave_on_a_plain_machine(submit, tmp_path):
    files = dict.fromkeys(("conf", "gone", "run", "same", "build/a", "build/b", "data/x"), "old\n")
    project = write_files(tmp_path / "project", files)
    (project / "link").symlink_to("same")
    lines = (
        "sed -i s/old/new/ conf; rm gone; chmod +x run; ln -sf conf link",
        "rm -r build; mkdir build; cat conf gone > build/a || true",
        "mkdir made; echo made > made/x; rm -r data; ln -s made data; echo more >> conf",
    )
    show = "find . -type l -printf '%p %l\\n' -o -type f -printf '%p ' -exec cat {} \\; | sort"
    show += "; find . -type f -executable"

    done = submit(*(f"--setup={each}" for each in lines), "sh", "-c", show, at="project")

    plain = subprocess.run(
        ["sh", "-c", "; ".join([*lines, show])], cwd=project, capture_output=True, text=True
    )
    assert "./conf new" in plain.stdout
    assert sorted(done.stdout.splitlines()) == sorted(plain.stdout.splitlines())


def test_a_later_upload_does_not_hide_what_a_cached_setup_has_made(submit):
    words = ("--setup", "python3 make.py", "cat", "tool")
    assert submit(*words, files={"make.py": "open('tool', 'w').write('built')"}).stdout == "built\n"
    assert submit(*words, files={"tool": "laptop"}).stdout == "built\n"


def test_an_edit_wins_over_an_image_that_was_built_from_the_earlier_file(submit):
    first = submit("--setup", "echo built > conf", "cat", "conf", files={"conf": "old"})
    image = [e.split()[1] for e in first.stderr.splitlines() if e.startswith("image ")][-1]
    assert submit("--image", image, "cat", "conf", files={"conf": "edited"}).stdout == "edited\n"


# --- packages -------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("pip install kit --no-index --find-links ./cuda", "cuda 2.0+cuda"),
        ("python3 -m pip install --no-index -fold kit other", "old 1.0"),
        ("pip install --no-index -f cuda 'kit>2.5'", "cuda 3.0+cuda"),
        ("uv pip install kit --no-index -f cuda", "cuda 2.0+cuda"),
        ("sh install.sh", "cuda 2.0+cuda"),
        ("pip install -r cuda.txt", "cuda 2.0+cuda"),
        ("pip install same/*.whl", "same 2.0"),
        ("pip install kit", "default 2.0"),
    ],
    ids=["pip", "older", "newer", "uv", "script", "list", "wheel", "no-source"],
)
def test_a_setup_installs_the_build_that_it_names(submit, tmp_path, line, expected):
    builds = ("default 2.0", "cuda 2.0+cuda", "cuda 3.0+cuda", "old 1.0", "same 2.0")
    for folder, version in map(str.split, builds):
        add_build(tmp_path / folder, version)
    add_build(tmp_path / "default", "1.0", "other")
    files = {
        "requirements.txt": "--no-index\n-f ./default\nkit\nother",
        "cuda.txt": "--no-index\n-f ./cuda\nkit  # for the GPU",
        "install.sh": "PIP_NO_INDEX=1 PIP_FIND_LINKS=cuda pip install kit",
    }
    assert submit("--project", "--setup", line, *BUILD, files=files).stdout == f"{expected}\n"


def test_a_later_setup_keeps_the_build_of_an_earlier_one_as_pip_does(submit, tmp_path):
    add_build(tmp_path / "cuda", "2.0+cuda")
    add_build(tmp_path / "default", "2.0")
    lines = (f"--setup=pip install kit --no-index -f {each}" for each in ("cuda", "default"))
    left = "; find / -xdev -name hostd-setup.pth; env | grep EARLIER; true"
    assert submit(*lines, "sh", "-c", f"python -c '{BUILD[2]}'{left}").stdout == "cuda 2.0+cuda\n"


# --- reruns ---------------------------------------------------------------------------------------


@pytest.fixture
def rerun(hostctl):
    def run(name, *words, **more):
        """Return the last line of the new attempt."""
        hostctl("job", "rerun", name, "--code", *words, **more)
        return hostctl("attach", name).stdout.splitlines()[-1]

    return run


def test_a_rerun_gets_the_edited_config_and_keeps_the_checkpoint(submit, rerun):
    names = "config.json other.json model.pt"
    script = f"echo $(cat {names}); for each in {names}; do echo job > $each; done"
    files = {"run.sh": script, **dict.fromkeys(names.split(), "first\n")}
    submit("--name", "rewrites", "run.sh", files=files)
    edited = {"config.json": "edited\n", "model.pt": "fetched\n"}
    assert rerun("rewrites", files=edited) == "edited job job"


def test_a_rerun_installs_the_changed_requirements_and_keeps_the_other_options(
    submit, rerun, tmp_path
):
    for version in ("1.0", "2.0"):
        add_build(tmp_path / "wheels", version)
    code = "import kit, os; print(kit.BUILD, os.environ['MODE'], open('/stamp').read().strip())"
    files = {"requirements.txt": "--no-index\n-f ./wheels\nkit==1.0", "run.py": code}
    setup = "export MODE=fast; cat /proc/sys/kernel/random/uuid > /stamp"
    first = submit("--name", "pins", "--project", "--setup", setup, "run.py", files=files).stdout
    assert first.startswith("wheels 1.0 fast ")

    assert rerun("pins", files={"run.py": f"{code}  # edited"}) == first.strip()
    changed = {"requirements.txt": "--no-index\n-f ./wheels\nkit==2.0"}
    assert rerun("pins", files=changed).startswith("wheels 2.0 fast ")


def test_a_rerun_reads_the_lines_of_the_script_again(submit, hostctl, rerun):
    script = "#HOSTD --setup 'echo {} >> /built'\necho $(cat /built)\n"
    words = ("--name", "lines", "--setup", "echo typed >> /built", "run.sh")
    assert submit(*words, files={"run.sh": script.format("old")}).stdout == "old typed\n"
    assert rerun("lines", files={"run.sh": script.format("new")}) == "new typed"

    image = json.loads(hostctl("--json", "job", "show", "lines").stdout)["image_id"]
    assert rerun("lines", "--image", image, files={"run.sh": script.format("next")}) == "new typed"
