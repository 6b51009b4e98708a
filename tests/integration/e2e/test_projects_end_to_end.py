"""Projects are set up by the real uv, pip, Poetry, micromamba and pixi, and run as jobs."""

import hashlib
import json
import platform
import re
import subprocess
from functools import partial

import pytest

from tests.daemon_process import DaemonProcess, shared_data_dir
from tests.fakes.simulated_driver import SimulatedDriver
from tests.support.projects import add_conda_package, add_wheel, package, pyproject, write_files

SCRIPTS = '[project.scripts]\nlabfold = "labfold:main"\n'
MODULE = "src/labfold/__init__.py"
EDITED = {MODULE: 'ORIGIN = "edited"\ndef main(): print(ORIGIN)\n'}
ORIGIN = ("python", "-c", "import labfold; print(labfold.ORIGIN)")
PLATFORM = "linux-" + platform.machine().replace("x86_64", "64")
STAMP = "date +%s%N > /stamp"


@pytest.fixture(scope="module")
def daemon(tmp_path_factory):
    """A host with a GPU, whose index has a stranger's packages under the projects' names."""
    index = tmp_path_factory.mktemp("index")
    for name, *dependencies in (["labfold"], ["labutil"], ["labplugin", "labutil"]):
        add_wheel(index, name, *dependencies)
    process = DaemonProcess(shared_data_dir())
    process.prefix = SimulatedDriver(tmp_path_factory.mktemp("gpu"), 1).prefix
    process.prefix += ["env", f"PIP_FIND_LINKS={index}"]
    with process:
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


def image_of(done):
    return [line.split()[1] for line in done.stderr.splitlines() if line.startswith("image ")][-1]


def test_an_edit_reaches_the_job_and_builds_nothing(submit):
    files = package("labfold", "labplugin", more=f"{SCRIPTS}[tool.hostd-job]")
    files |= {**package("labutil", at="libs/util"), ".env": "TOKEN=private"}
    first = submit("labfold", files=files)
    assert first.stdout == "own\n"
    assert "without the wheel store" not in first.stderr
    train = "import labfold, labutil; print(labfold.ORIGIN, labutil.ORIGIN)"
    second = submit("train.py", at="runs", files={**EDITED, "runs/train.py": train})
    assert second.stdout == "edited own\n"
    assert image_of(second) == image_of(first)
    left = submit("--no-files", "--image", image_of(first), "find", "/root", "-path", "*/job/*")
    assert left.stdout == ""


def test_setup_runs_again_only_when_a_file_that_it_has_read_changes(submit):
    script = f"sudo cat parts/* > joined; {STAMP}"
    words = ("--setup", "export MODE=fast", "--setup", ". ./install.sh")
    words += ("sh", "-c", "echo $MODE $(cat joined) $(cat /stamp)")
    first = submit(*words, files={"install.sh": script, "parts/1": "a", "train.py": ""}).stdout
    assert first.startswith("fast a ")
    assert submit(*words, files={"train.py": "edited", "new.py": ""}).stdout == first
    second = submit(*words, files={"parts/1": "b"}).stdout
    assert second.startswith("fast b ")
    assert submit(*words).stdout == second
    assert submit(*words, files={"parts/2": "c"}).stdout.startswith("fast bc ")


def test_a_setup_that_fails_says_so(submit):
    assert "ended with status 3" in submit("--setup", "exit 3", "true", succeeds=False).stderr


@pytest.mark.long
def test_a_job_of_a_subdirectory_saves_the_whole_project_and_takes_new_code(
    hostctl, submit, tmp_path
):
    files = {**package("labfold"), "runs/train.py": "raise SystemExit(1)"}
    submit("--project", "--name", "below", "train.py", at="runs", files=files, succeeds=False)
    train = "import labfold; open('../result', 'w').write(labfold.ORIGIN)"
    hostctl("job", "rerun", "below", "--code", at="runs", files={**EDITED, "runs/train.py": train})
    hostctl("attach", "below")
    hostctl("job", "get", "below", "--to", "got")
    assert (tmp_path / "got/result").read_text() == "edited"


@pytest.mark.long
@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("-e .", "--requirements r.txt"),
        (".", "--requirements r.txt"),
        ("labfold==9.0", "--requirements r.txt"),
        ("labfold==9.0", "--project --requirements r.txt"),
        ("--pre\nlabfold", "--project --requirements r.txt"),
        ("", "--requirements pyproject.toml"),
        ("", "--pip labfold"),
        ("", "--project --pip labplugin"),
    ],
)
def test_the_own_package_is_editable_and_never_the_indexs(submit, text, words):
    first = submit(*words.split(), *ORIGIN, files={**package("labfold"), "r.txt": text})
    second = submit(*words.split(), *ORIGIN, files=EDITED)
    assert second.stdout == "edited\n"
    assert image_of(second) == image_of(first)


@pytest.mark.long
@pytest.mark.parametrize(
    ("more", "words"),
    [
        ("", "--pip labplugin"),
        ("", "--requirements r.txt"),
        ("", "--requirements pyproject.toml"),
        ("", "--requirements conda/e.yml"),
        ("[tool.uv]\npackage = true", "--project"),
        ("", "--project"),  # This reads the script's block.
    ],
)
def test_a_dependency_that_asks_for_an_own_package_gets_the_users_copy(submit, more, words):
    files = package("labfold", "labplugin", more=more) | package("labutil", at="util")
    block = "" if more else '# /// script\n# dependencies = ["labplugin"]\n# ///\n'
    files |= {"r.txt": "labplugin", "a.py": f"{block}import labutil; print(labutil.ORIGIN)"}
    files["conda/e.yml"] = "dependencies:\n  - labfold\n  - pip:\n    - labplugin\n"
    assert submit(*words.split(), "a.py", files=files).stdout == "own\n"
    assert "Collecting" not in submit(*words.split(), "a.py").stderr


def test_a_list_that_needs_no_own_package_keeps_the_plain_step(submit):
    files = {**package("labfold"), "r.txt": "labplugin"}
    done = submit("--requirements", "r.txt", "python", "-c", "import labutil", files=files)
    assert "project.json" not in submit("--image", image_of(done), "ls", "/.hostd").stdout


POETRY = (
    '[tool.poetry]\npackage-mode = false\n[tool.poetry.dependencies]\npython = "^3.9"\n'
    'python-dateutil = "==2.8.2"\n'
)


@pytest.mark.long
@pytest.mark.parametrize("words", ["--project", "--requirements pyproject.toml"])
def test_poetry_stops_before_it_asks_for_an_own_name_and_the_hint_works(submit, words):
    files = {k: v.replace("1.0", "1.16") for k, v in package("six", at="libs/six").items()}
    words = (*words.split(), "python", "-c", "import six; print(six.ORIGIN)")
    said = submit(*words, files={**files, "pyproject.toml": POETRY}, succeeds=False).stderr
    line = re.search("six is your own package, but a dependency asks .* add (.*?) to the", said)[1]
    assert submit(*words, files={"pyproject.toml": POETRY + line}).stdout == "own\n"


@pytest.mark.long
def test_poetry_keeps_its_plain_step_beside_an_own_package_that_nothing_needs(submit):
    files = {**package("labutil", at="util"), "pyproject.toml": POETRY}
    code = "import six, sys; print(sys.prefix)"
    done = submit("--requirements", "pyproject.toml", "python", "-c", code, files=files)
    assert ".uv" not in done.stdout


@pytest.fixture
def beside_a_stranger(submit, tmp_path):
    """Submits on an image whose index and channel list a labutil that fails when it is fetched."""
    for name, *needs in (["labutil"], ["labplugin", "labutil"]):
        add_wheel(tmp_path / "channel/wheels", name, *needs)
        add_conda_package(tmp_path / "channel", name, {f"bin/{name}": "#!/bin/sh"}, depends=needs)
    for path in tmp_path.glob("channel/*/labutil-*"):
        path.write_text("no archive")
    write_files(tmp_path, {"Dockerfile": "FROM debian_slim\nCOPY channel /channel\n"})
    return partial(submit, "--image", "Dockerfile")


UTIL_ORIGIN = "python -c 'import labutil; print(labutil.ORIGIN)'"
PIXI = (
    f'[workspace]\nchannels = ["file:///channel", "conda-forge"]\nplatforms = ["{PLATFORM}"]\n'
    'conda-pypi-map = {}\npypi-options.find-links = [{ path = "/channel/wheels" }]\n'
)
PIXI_PLUGIN = '[dependencies]\npython = "3.12.*"\n[pypi-dependencies]\nlabplugin = "*"\n'
PIXI_FEATURES = """
[feature.own.pypi-dependencies]
labutil = { path = "util", editable = true }
[feature.bare]
dependencies.python = "3.12.*"
pypi-dependencies.labplugin = "*"
[environments]
own = ["own"]
bare = { features = ["bare"], no-default-feature = true }
"""


@pytest.mark.long
@pytest.mark.parametrize(("at", "more"), [(".", ""), ("util", PIXI_FEATURES)], ids=["top", "below"])
def test_pixi_gives_a_dependency_the_users_copy_and_keeps_a_current_lock(
    beside_a_stranger, at, more
):
    files = {**package("labutil", at=at), "pixi.toml": PIXI + PIXI_PLUGIN + more}
    line = f"{UTIL_ORIGIN} && pixi run {UTIL_ORIGIN} && cat pixi.lock"
    *origins, lock = beside_a_stranger("--project", line, files=files).stdout.split("\n", 2)
    assert origins == ["own", "own"]
    again = beside_a_stranger("--project", UTIL_ORIGIN, files={"pixi.lock": lock})
    assert again.stdout == "own\n"
    assert not re.search("out of date|has changed", again.stderr)


@pytest.mark.long
def test_a_lock_that_pixi_has_made_by_itself_stays_current(submit):
    more = f"""requires-python = "==3.12.*"
optional-dependencies = {{ test = ["six"], all = ["labfold[test]"] }}
[tool.pixi]
pypi-dependencies.labfold = {{ path = ".", editable = true }}
environments.default = {{ solve-group = "one" }}
environments.all = {{ features = ["all"], solve-group = "one" }}
[tool.pixi.workspace]
channels = ["conda-forge"]
platforms = ["{PLATFORM}"]
conda-pypi-map = {{}}
"""
    files = package("labfold", more=more) | package("labutil", at="util")
    relock = "rm pixi.lock; PIXI_TLS_ROOT_CERTS=system pixi lock -q >&2; cat pixi.lock"
    lock = submit("--project", "--setup", f"({relock}) > /lock", "cat", "/lock", files=files).stdout
    words = ("--project", "--extra", "all", "python -c 'import six, labfold' && cat pixi.lock")
    again = submit(*words, files={"pixi.lock": lock})
    assert "name: six" in again.stdout
    assert not re.search("out of date|has changed", again.stderr)


@pytest.mark.long
def test_pixi_takes_a_conda_namesake_only_if_its_channel_is_named(beside_a_stranger, tmp_path):
    manifest = f'{PIXI}[dependencies]\nlabplugin = "*"\n'
    files = {**package("labutil", at="util"), "pixi.toml": manifest}
    refusal = "labutil is your own package, but a conda package"
    assert refusal in beside_a_stranger("--project", "true", files=files, succeeds=False).stderr
    add_conda_package(tmp_path / "channel", "labutil", {"bin/labutil": "#!/bin/sh\ncat pixi.lock"})
    meant = manifest + 'labutil = { version = "*", channel = "file:///channel" }'
    files["pixi.lock"] = beside_a_stranger(
        "--project", "labutil", files={"pixi.toml": meant}
    ).stdout
    assert refusal in beside_a_stranger("--project", "true", files=files, succeeds=False).stderr


ARCHIVES = {
    name: f"file:///channel/noarch/{name}-1.0-0.tar.bz2" for name in ("labutil", "labplugin")
}
ENVIRONMENT = "channels: [file:///channel, nodefaults]\ndependencies:\n  - labplugin\n"


def conda_lock(root):
    text = f"version: 1\nmetadata:\n  content_hash: {{{PLATFORM}: a}}\n  platforms: [{PLATFORM}]\n"
    text += "  channels: [{url: conda-forge, used_env_vars: []}]\n  sources: [a.yml]\npackage:\n"
    for name, url in ARCHIVES.items():
        digest = hashlib.sha256((root / url.removeprefix("file:///")).read_bytes()).hexdigest()
        text += f"- name: {name}\n  version: '1.0'\n  manager: conda\n  platform: {PLATFORM}\n"
        text += f"  dependencies: {{}}\n  url: {url}\n  hash:\n    sha256: {digest}\n"
        text += "  category: main\n  optional: false\n"
    return text


@pytest.mark.long
@pytest.mark.parametrize("name", ["environment.yml", "explicit.txt", "conda-lock.yml"])
@pytest.mark.parametrize("words", ["--project --requirements", "--requirements"])
def test_the_users_copy_replaces_a_conda_dependency(beside_a_stranger, tmp_path, name, words):
    texts = {
        "environment.yml": ENVIRONMENT,
        "explicit.txt": "\n".join(["@EXPLICIT", *ARCHIVES.values()]),
        "conda-lock.yml": conda_lock(tmp_path),
    }
    files = {**package("labutil"), name: texts[name]}
    done = beside_a_stranger(*words.split(), name, f"labplugin && {UTIL_ORIGIN}", files=files)
    assert done.stdout == "own\n"
    assert "warning: your own package labutil takes the place" in done.stderr
    assert "micromamba cannot be used" not in done.stderr


@pytest.mark.long
def test_the_solver_for_packages_that_micromamba_refuses_leaves_a_namesake_out_too(
    beside_a_stranger, tmp_path
):
    # micromamba expects the size of each file in a package's metadata.
    add_conda_package(tmp_path / "channel", "odd", {"bin/odd": "#!/bin/sh"}, has_sizes=False)
    files = {**package("labutil", at="util"), "environment.yml": f"{ENVIRONMENT}  - odd\n"}
    done = beside_a_stranger("--project", f"odd && labplugin && {UTIL_ORIGIN}", files=files)
    assert done.stdout == "own\n"
    assert "micromamba cannot be used" in done.stderr


@pytest.mark.long
@pytest.mark.parametrize(("listed", "origin"), [("pip", "own"), ("conda-forge::six", "channel")])
def test_a_package_of_conda_forge_gets_the_users_copy_unless_the_channel_is_named(
    submit, listed, origin
):
    text = f"variables: {{MODE: fast}}\ndependencies:\n  - python-dateutil\n  - {listed}\n"
    files = {**package("six", at="libs/six"), "environment.yml": text}
    code = "import os, six; print(getattr(six, 'ORIGIN', 'channel'), os.environ['MODE'])"
    assert submit("--project", "python", "-c", code, files=files).stdout == f"{origin} fast\n"


@pytest.mark.long
@pytest.mark.parametrize("more", ["", "[tool.uv]\npackage = true\n", "[tool.poetry]\nexclude = []"])
def test_a_build_that_needs_an_own_package_never_gets_the_indexs(submit, more):
    backend = '[build-system]\nrequires = ["setuptools", "labutil"]\n'
    text = pyproject("labfold", more=more, backend=backend)
    files = {**EDITED, **package("labutil", at="util"), "pyproject.toml": text}
    files["setup.py"] = (
        "import labutil, setuptools\nassert labutil.ORIGIN == 'own'\nsetuptools.setup()"
    )
    if more:
        said = submit("--project", *ORIGIN, files=files, succeeds=False).stderr
        line, table = re.search(r"write (.*) in (?:its )?(\[.*?])", said).groups()
        is_source = table == "[tool.uv.sources]"
        files["pyproject.toml"] = (
            f"{text}{table}\n{line}" if is_source else text.replace('"labutil"', line)
        )
    assert submit("--project", *ORIGIN, files=files).stdout == "edited\n"


@pytest.mark.long
def test_the_guides_line_installs_a_package_of_r(submit):
    files = {"NAMESPACE": "export(answer)", "R/answer.R": "answer <- function() 42"}
    files |= {
        "DESCRIPTION": "Package: labstats\nVersion: 1.0\n",
        "analysis.R": "cat(labstats::answer())",
    }
    words = ("--apt", "r-base-core", "--setup", "R CMD INSTALL .", "Rscript", "analysis.R")
    assert submit(*words, files=files).stdout.strip() == "42"


@pytest.mark.long
@pytest.mark.parametrize("line", ["pip install -e .", "pip install labfold", "uv pip install -e ."])
def test_a_readmes_line_installs_the_own_package(submit, line):
    assert submit("--setup", line, *ORIGIN, files=package("labfold")).stdout == "own\n"


@pytest.mark.long
def test_a_member_of_a_uv_workspace_has_its_sibling_its_group_and_uv(submit):
    more = '[dependency-groups]\nplot = ["six"]\n[tool.uv.sources]\nlabutil = { workspace = true }'
    files = package("labfold", "labutil", at="all/a", more=more) | package("labutil", at="all/b")
    files["pyproject.toml"] = '[tool.uv.workspace]\nmembers = ["all/*"]\n'
    code = "import six, pip, labfold, labutil; print(labutil.ORIGIN)"
    words = ("--project", "--extra", "plot", "uv", "run", "python", "-c", code)
    assert submit(*words, at="all/a", files=files).stdout == "own\n"


@pytest.mark.long
def test_requirements_take_a_git_source_and_keep_their_python(submit):
    more = 'requires-python = ">=3.12"\n[tool.uv.sources]\nlabutil = { git = "file:///util" }'
    files = package("labfold", "labutil", more=more) | package("labutil", at="tests/util")
    files["Dockerfile"] = (
        "FROM debian_slim\nCOPY tests/util /util\nRUN cd /util && git init && git add ."
        " && git -c user.name=a -c user.email=a@b commit -m a\n"
    )
    code = "import labfold, labutil, sys; print(labutil.ORIGIN, sys.version_info[:2])"
    words = ("--image", "Dockerfile", "--requirements", "pyproject.toml", "python", "-c", code)
    assert submit(*words, files=files).stdout == "own (3, 11)\n"


@pytest.mark.long
def test_an_image_with_another_user_gets_the_project(submit):
    files = {**package("labfold", more=SCRIPTS), "Dockerfile": "FROM debian_slim\nUSER 1000\n"}
    words = ("--project", "--image", "Dockerfile", "--setup", "echo made > a")
    assert submit(*words, "labfold > b; cat a b; id -u", files=files).stdout == "made\nown\n1000\n"


LOCK = 'version = 1\nrequires-python = ">=3.11"\n[[package]]\nname = "labfold"\nversion = "1.0"\nsource = { editable = "." }\n'


@pytest.mark.long
def test_an_outdated_lock_is_named_each_time(submit):
    files = {**package("labfold", "six", more='requires-python = ">=3.11"'), "uv.lock": LOCK}
    for _ in range(2):
        said = submit("--project", "python", "-c", "import six", files=files).stderr
        assert "warning: uv.lock is out of date, so uv has resolved six again" in said
    code = "import labfold, labplugin"
    said = submit("--requirements", "uv.lock", "--pip", "labplugin", "python", "-c", code).stderr
    assert "warning: uv.lock seems out of date" in said
    submit("--no-files", "--requirements", "uv.lock", "--pip", "six", "uv", "pip", "show", "six")


@pytest.mark.long
def test_a_script_has_its_inline_dependencies_and_its_python(submit):
    head = '# /// script\n# requires-python = ">=3.12"\n# dependencies = ["six"]\n# ///\n'
    first = submit("--project", "a.py", files={"a.py": head})
    assert "without the wheel store" not in first.stderr
    code = "import six, sys; print(sys.version_info[:2])"
    second = submit("--project", "a.py", files={"a.py": head + code})
    assert second.stdout == "(3, 12)\n"
    assert image_of(second) == image_of(first)


@pytest.mark.long
def test_setup_py_compiles_again_for_c_and_not_for_python(submit, tmp_path):
    files = {
        "setup.py": "from setuptools import setup, Extension\n"
        "setup(name='labfold', packages=['labfold'], scripts=['bin/fold'], use_scm_version=True,"
        " setup_requires=['setuptools_scm'], ext_modules=[Extension('labfold.fast', ['fast.c'])])",
        "labfold/__init__.py": "",
        "fast.c": '#include "fast.h"\nint answer() { return ANSWER; }',
        "fast.h": "#define ANSWER 1",
        "bin/fold": "#!/usr/bin/env python\nimport importlib.metadata as m\nprint(m.version('labfold'))",
    }
    git = "git init -q && git -c user.name=a -c user.email=a@b commit -qm a --allow-empty && git tag v2.5"
    subprocess.run(git, shell=True, cwd=tmp_path, check=True)
    first = submit("--project", "fold", files=files)
    assert first.stdout == "2.5\n"
    call = "import ctypes, glob; print(ctypes.CDLL(glob.glob('labfold/*.so')[0]).answer())"
    second = submit("--project", "fold", files={"bin/fold": f"#!/usr/bin/env python\n{call}"})
    assert second.stdout == "1\n"
    assert image_of(second) == image_of(first)
    assert submit("--project", "fold", files={"fast.h": "#define ANSWER 2"}).stdout == "2\n"


@pytest.mark.long
def test_poetry_installs_a_path_an_extra_and_the_project(submit):
    files = package("labfold") | package("labutil", at="util")
    files["./pyproject.toml"] = (
        '[tool.poetry]\nname = "labfold"\nversion = "1"\n[tool.poetry.extras]\nold = ["six"]\n'
        '[tool.poetry.dependencies]\npython = "^3.9"\nlabutil = { path = "util" }\n'
        'six = { version = "*", optional = true }\n'
    )
    code = "import six, labfold, labutil; print(labutil.__file__)"
    done = submit("--project", "--extra", "old", "python", "-c", code, files=files)
    assert done.stdout == "/root/job/util/src/labutil/__init__.py\n"


@pytest.mark.long
def test_an_application_without_a_backend_has_its_dependencies(submit):
    more = '[project.optional-dependencies]\nmore = ["labplugin"]'
    files = {
        "pyproject.toml": pyproject("app", "six", more=more, backend=""),
        "a/x.py": "",
        "b/x.py": "",
    }
    code = "import six, labplugin; print(labplugin.ORIGIN)"
    assert (
        submit("--project", "--extra", "more", "python", "-c", code, files=files).stdout
        == "index\n"
    )


@pytest.mark.long
@pytest.mark.parametrize("words", ["--project", "--requirements pyproject.toml"])
def test_a_package_of_meson_keeps_the_tools_that_its_import_runs(submit, words):
    backend = '[build-system]\nrequires = ["meson-python"]\nbuild-backend = "mesonpy"\n'
    files = {**EDITED, "pyproject.toml": pyproject("labfold", backend=backend)}
    files["meson.build"] = (
        "project('labfold')\n"
        f"import('python').find_installation().install_sources('{MODULE}', subdir: 'labfold')\n"
    )
    assert submit(*words.split(), *ORIGIN, files=files).stdout == "edited\n"


CHANNEL = '"file:///channel"'
CONDA_FILES = {
    "environment.yml": f"channels: [{CHANNEL}, nodefaults]\nvariables: {{MODE: fast}}\n"
    "dependencies:\n  - trainer=1.0=of_a_mac\n  - appnope=0.1=py_0\n",
    "pixi.toml": f'[workspace]\nchannels = [{CHANNEL}]\nplatforms = ["linux-64", "linux-aarch64"]\n'
    '[system-requirements]\ncuda = "12.8"\n[dependencies]\ntrainer = "*"\n[activation.env]\nMODE = "fast"\n',
}


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "words"),
    [
        ("environment.yml", "--project trainer"),
        ("environment.yml", "--requirements environment.yml trainer"),
        ("pixi.toml", "--project trainer"),
        ("pixi.toml", "--project pixi run trainer"),
    ],
)
def test_conda_solves_for_the_driver_and_is_activated(submit, tmp_path, name, words):
    builds = {"cpu": [], "cuda12": ["__cuda >=12.8"], "cuda13": ["__cuda >=13"]}
    for number, (build, depends) in enumerate(builds.items()):
        files = {"bin/trainer": f"#!/bin/sh\necho {build} $DATA $MODE"}
        files["etc/conda/activate.d/trainer.sh"] = "export DATA=found"
        fields = {"build": build, "build_number": number, "depends": depends}
        add_conda_package(tmp_path / "channel", "trainer", files, **fields)
    files = {"Dockerfile": "FROM debian_slim\nCOPY channel /channel\n", name: CONDA_FILES[name]}
    done = submit("--gpus", "1", "--image", "Dockerfile", *words.split(), files=files)
    assert done.stdout == "cuda12 found fast\n"
    assert "micromamba cannot be used" not in done.stderr


@pytest.mark.long
def test_a_workspace_has_the_project_editable_in_its_home(hostctl, tmp_path):
    files = {**package("labfold", more=SCRIPTS), ".git/HEAD": "ref: refs/heads/main\n"}
    words = ("--project", "--image", "debian_slim", "--setup", "echo made > result")
    hostctl("workspace", "create", "dev", *words, files=files)
    try:
        hostctl("workspace", "stop", "dev")
        started = json.loads(hostctl("workspace", "start", "--json", "dev").stdout)
        line = f"cd ~/{tmp_path.name} && sed -i s/own/edited/ {MODULE} && labfold && cat result .git/HEAD"
        said = hostctl("exec", started["container_id"], "--", "sh", "-c", line).stdout
        assert said == "edited\nmade\nref: refs/heads/main\n"
    finally:
        hostctl("workspace", "delete", "dev")
