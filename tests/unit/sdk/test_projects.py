"""What hostctl makes of a project's files before it asks a cluster."""

import os
from pathlib import Path

import msgspec
import pytest
import yaml
from packaging.specifiers import SpecifierSet

from hostd.build.recipe import layer_keys, parse_recipe
from hostd.control.images.builds import with_own_cache
from hostd.errors import InvalidError
from hostd.model import BuildRequest, ImageConfig
from hostd.runner.missing import install_hint
from hostd.sdk.projects import conda_files, lists, python_versions
from hostd.sdk.projects.steps import ProjectStep
from hostd.sdk.recipe import build_request, recipe_of
from hostd.sdk.submission.job_arguments import options_of
from hostd.sdk.submission.job_draft import JobDraft
from hostd.sdk.submission.job_image import job_image
from hostd.sdk.submission.job_script import find_script
from hostd.sdk.upload import Contents
from tests.support.projects import package, pyproject, write_files

OWN = package("labfold")
SETUP = "from setuptools import setup\nsetup(name='labfold')\n"
CONDA = "dependencies:\n  - python\n"
INLINE = '# /// script\n# dependencies = ["six"]\n# ///\n'


@pytest.fixture
def warnings():
    return []


@pytest.fixture
def draft(tmp_path, monkeypatch, warnings):
    """Write files into a repository, and return the job that one of its directories gives."""

    def make(files, *words, at=".", **given):
        root = write_files(tmp_path / "clone", {".git/HEAD": "", **files})
        (root / at).mkdir(parents=True, exist_ok=True)
        monkeypatch.chdir(root / at)
        script = find_script(words := words or ("true",))
        return JobDraft(words, script, *options_of(given, script, warnings.append), warnings.append)

    return make


def step_of(job) -> ProjectStep:
    return next(each for each in job.image.steps if isinstance(each, ProjectStep))


def text_of(job) -> str:
    return str(recipe_of(job.image, Contents()))


@pytest.mark.parametrize(
    ("files", "title"),
    [
        (OWN, "pyproject.toml with uv pip"),
        ({**OWN, "uv.lock": "", "environment.yml": CONDA}, "uv.lock and pyproject.toml with uv"),
        ({**OWN, "poetry.lock": ""}, "poetry.lock and pyproject.toml with Poetry"),
        ({**OWN, "pixi.toml": "", "uv.lock": ""}, "pixi.toml and pyproject.toml with pixi"),
        ({"setup.py": SETUP, "environment.yml": CONDA}, "environment.yml and setup.py with micromamba"),
        ({"setup.py": SETUP, "requirements.txt": "six"}, "requirements.txt and setup.py with uv pip"),
        ({"pyproject.toml": "[tool.ruff]", "requirements.txt": "six"}, "requirements.txt with uv pip"),
        ({"setup.py": "print('data')", "requirements.txt": "six"}, "requirements.txt with uv pip"),
        ({"env.yml": "name: cartpole", "requirements.txt": "six"}, "requirements.txt with uv pip"),
        ({"requirements.txt": "-i https://lab.example/simple\nsix"}, "requirements.txt with pip"),
        ({**OWN, "train.py": INLINE}, "the inline dependencies of train.py with uv"),
    ],
)  # fmt: skip
def test_the_files_choose_the_tool(draft, files, title):
    job = draft({"train.py": "", **files}, "train.py", project=True)
    assert job.notes[0] == f"project {os.getcwd()}: install {title}"


def test_files_that_are_not_read_are_named(draft):
    files = {**OWN, "Pipfile": "", "requirements-dev.txt": "", "env/gpu.yml": ""}
    _, pipfile, others = draft(files, project=True).notes
    assert pipfile.startswith("Pipfile is not read")
    assert others.startswith("not installed: requirements-dev.txt, env/gpu.yml;")


def test_a_subdirectory_sends_the_whole_project_and_starts_there(draft):
    files = {**OWN, "runs/a/train.py": "", "data/x": "", ".hostdignore": "/data\n"}
    job = draft(files, "train.py", at="runs/a", project=True)
    assert job.command == ["env", "-C", "runs/a", "python3", "-u", "train.py"]
    assert sorted(path.removeprefix("/root/job/") for path in job.files.sizes) == [
        ".hostdignore", "pyproject.toml", "runs/a/train.py", "src/labfold/__init__.py",
    ]  # fmt: skip


def test_a_path_to_a_sibling_widens_the_root(draft):
    files = {**package("lib", at="lib"), "app/requirements.txt": "-e ../lib"}
    assert draft(files, at="app", project=True).files.root == ".."


def test_the_home_is_never_the_project_of_a_directory_in_it(draft, tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path / "clone"))
    with pytest.raises(InvalidError, match="finds no pyproject"):
        draft(OWN, at="notes", project=True)


@pytest.mark.parametrize(
    ("files", "given", "text"),
    [
        ({"requirements.txt": "-e ../other"}, {}, "lies outside"),
        ({"requirements.txt": "-r base.txt"}, {}, "line 1: base.txt is not there"),
        ({"pyproject.toml": "[project"}, {}, "is not TOML"),
        (OWN, {"extra": ["gpu"]}, "no such extra"),
        (OWN, {"no_files": True}, "needs the project's files"),
        (OWN, {"python": "2.7"}, "expected 3.6 or later"),
        (OWN, {"apt": ["ffmpeg; reboot"]}, "not the name of a Debian package"),
        (OWN, {"setup": ["conda activate x"]}, "always active"),
        ({"pixi.toml": ""}, {"python": "3.12"}, "pixi project"),
        (package("a", more='requires-python = ">=3.12"'), {"python": "3.10"}, "needs >=3.12"),
        ({**package("a", "lib"), **package("lib", at="lib"), "uv.lock": ""}, {}, "lib is your own"),
        ({**OWN, "pixi.toml": '[pypi-dependencies]\nlabfold = "*"'}, {}, "labfold is your own"),
    ],
)
def test_what_cannot_work_is_refused_at_submission(draft, files, given, text):
    with pytest.raises(InvalidError, match=text):
        draft(files, project=True, **given)


@pytest.mark.parametrize(
    ("specifier", "pin", "version"),
    [
        ("", "", None), (">=3.8", "", None), ("^3.9", "", None), (">=3.8", "3.11", None),
        (">=3.12", "", "3.12"), (">=3.8,<3.11", "", "3.10"), ("~=3.9.0", "", "3.9"),
        ("~3.10", "", "3.10"), ("==3.13.*", "", "3.13"), (">=3.11.5", "", "3.11"),
        ("==3.10.12", "", "3.10.12"), ("~2.7 || ~3.8", "", "3.8"), ("!=3.11.*", "", "3.12"),
        (">=3.8", "3.10", "3.10"), (">=3.12", "3.10", "3.12"), ("", "my-env", None),
    ],
)  # fmt: skip
def test_the_python_is_the_pinned_one_or_the_nearest_to_debians(specifier, pin, version):
    wanted = python_versions.wanted(specifier, pin)
    assert (wanted and wanted.version) == version


@pytest.mark.parametrize("bound", ["3", "3.9", "3.11", "3.11.2", "3.11.10", "3.12", "4"])
def test_a_lower_bound_means_what_packaging_says_and_needs_no_library(bound, monkeypatch):
    monkeypatch.delattr(python_versions.libraries, "load")
    for version in ((3, 9, 0), (3, 11, 0), (3, 11, 2), (3, 11, 99)):
        expected = ".".join(map(str, version)) in SpecifierSet(f">={bound}")
        assert python_versions.allows(f">= {bound}", version) == expected


@pytest.mark.parametrize(
    "text",
    [
        'dependencies:\n  - pip: ["-r req.txt", six]\n',
        "dependencies:\n- pip:\n  - -r req.txt  # all\n  - six\n",
        "{name: é, dependencies: [{pip: [-r req.txt, 'six']}]}",
        "dependencies:\n  - pip:\n    - >-\n      -r req.txt\n    - six\n",
    ],
)
def test_pips_lines_are_found_in_every_spelling_of_yaml(tmp_path, text):
    (path := tmp_path / "environment.yml").write_text(text)
    (tmp_path / "req.txt").write_text("idna\n")
    assert lists.all_lines(str(path)) == ["-r req.txt", "six", "idna"]
    sent, included = conda_files.entries(str(path), "/e")
    assert yaml.safe_load(sent.data)["dependencies"] == [{"pip": [f"-r {included.remote}", "six"]}]


def test_own_packages_are_replaced_in_lists_in_brackets(tmp_path):
    (path := tmp_path / "environment.yml").write_text("dependencies: [a=1, {pip: [six, 'b[x]']}]")
    sent = lists.text_for_container(str(path), "/home/x", "/job", {"a": "a", "b": "b"})
    assert yaml.safe_load(sent)["dependencies"] == ["pip", {"pip": ["six", "-e /job/b[x]"]}]


def test_invalid_yaml_is_refused_with_its_line(tmp_path):
    (path := tmp_path / "environment.yml").write_text("dependencies:\n  - six\n\t- idna\n")
    with pytest.raises(InvalidError, match="environment.yml, line 3: not valid YAML"):
        lists.all_lines(str(path))


def test_project_installs_the_declared_python(draft):
    assert "install pip python=3.13" in text_of(
        draft({**OWN, ".python-version": "3.13\r\n"}, project=True)
    )


def test_requirements_that_work_keep_their_steps_and_warn_of_the_python(draft, warnings):
    job = draft({"r.txt": "six", ".python-version": "3.12"}, requirements=["r.txt"])
    assert text_of(job) == str(recipe_of(job_image(None, ["r.txt"], []), Contents()))
    assert ".python-version asks for Python 3.12" in warnings[0]


@pytest.mark.parametrize(
    ("line", "sent"),
    [
        ("Lab_Fold==0.1", "lab-fold @ file:///job"),
        ("lab-fold[gpu]>=1; os_name == 'posix'", "lab-fold[gpu] @ file:///job ; os_name == 'posix'"),
        ("-e git+ssh://git@lab.example/x.git@1a#egg=lab_fold", "lab-fold @ file:///job"),
        ("-e /home/ada/x/lib", "-e /job/lib"),
        ("-e /home/ada/x2", "-e /home/ada/x2"),
        ("lab-folder", "lab-folder"),
    ],
)  # fmt: skip
def test_the_lines_of_pip_freeze_lead_to_the_jobs_copy(line, sent):
    assert lists.for_container(line, "/home/ada/x", "/job", {"lab-fold": "."}) == sent


def test_pip_with_the_own_name_installs_the_own_files(draft):
    assert step_of(draft(OWN, pip=["labfold"])).plan["arguments"] == ["labfold @ file:///root/job"]


def test_pip_with_the_own_name_is_refused_without_the_files(draft):
    with pytest.raises(InvalidError, match="your own package"):
        draft(OWN, pip=["labfold"], no_files=True)


@pytest.mark.parametrize("given", ["project", "requirements"])
@pytest.mark.parametrize(
    ("name", "rest"), [("uv.lock", 'source = { registry = "x" }'), ("poetry.lock", "files = []")]
)
def test_a_lock_that_takes_an_own_package_from_an_index_is_refused(draft, name, rest, given):
    files = {**OWN, **package("labutil", at="util"), name: f'[[package]]\nname = "labutil"\n{rest}'}
    with pytest.raises(InvalidError, match="labutil is your own package"):
        draft(files, **{given: given == "project" or [name]})


def test_a_hint_never_sends_an_unknown_name_to_pip():
    assert "pip_install('labfold')" not in install_hint("labfold")


def test_each_user_has_a_separate_cache_of_project_steps(draft):
    request = msgspec.convert(
        build_request(draft(OWN, project=True).image, Contents()), BuildRequest
    )
    ada, bob = (parse_recipe(with_own_cache(request, name).recipe) for name in ("ada", "bob"))
    assert layer_keys("", ada.steps(ImageConfig())) != layer_keys("", bob.steps(ImageConfig()))


@pytest.mark.parametrize("encoding", ["utf-16", "utf-8-sig"])
def test_a_file_that_was_saved_on_windows_gives_the_same_step(draft, encoding):
    files = {"pyproject.toml": pyproject("a", more="[tool.hostd-job]"), "requirements.txt": "six\n"}
    plain = text_of(draft(files))
    for name, text in files.items():
        Path(name).write_bytes(text.replace("\n", "\r\n").encode(encoding))
    assert text_of(draft({})) == plain


# --- [tool.hostd-job] ---

TABLE = package(
    "a", more='[tool.hostd-job]\napt = "ffmpeg sox"\ncpu = 4\ngpus = 1\nenv = {A = "b"}'
)


@pytest.mark.parametrize(
    ("key", "value"),
    [("project", True), ("apt", ["ffmpeg", "sox", "jq"]), ("cpu", 2), ("gpus", "any:1"), ("env", {"A": "b"})],
)  # fmt: skip
def test_the_table_gives_defaults(draft, key, value):
    assert draft(TABLE, at="runs", cpu=2, apt=["sudo apt install -y jq"]).values[key] == value


def test_a_job_passes_its_own_image_on_in_place_of_the_tables(draft, monkeypatch):
    monkeypatch.setenv("HOSTD_JOB_ID", "fc-1")
    monkeypatch.setenv("HOSTD_IMAGE_ID", "im-1")
    assert draft(TABLE).image.steps == ({"op": "from", "image": "im-1"},)


@pytest.mark.parametrize("switch", ["no_project", "no_files"])
def test_the_table_can_be_passed_over(draft, switch):
    assert draft(TABLE, **{switch: True}).values["cpu"] is None


@pytest.mark.parametrize(
    ("line", "text"),
    [
        *((f'{key} = "x"', "may not set") for key in ("secret", "secrets", "volume", "host_dir", "notify", "network")),
        ('env = ["HOME"]', "may not read your variables"),
        ('requirements = "../private"', "not a file of the project"),
        ('requirements = "includes.txt"', "not a file of the project"),
        ('image = "../private"', "not a file of the project"),
        ("python = 3.10", "expected a text in quotes"),
        ('memory = "lots"', "expected a size"),
        ('warm = "yes"', "true or false"),
        ('extras = ["a"]', "is not an option"),
    ],
)  # fmt: skip
def test_the_table_cannot_reach_what_is_the_users(draft, line, text):
    files = {"../private": "", "includes.txt": "-r ../private"}
    with pytest.raises(InvalidError, match=rf"pyproject.toml, \[tool.hostd-job\]: .*{text}"):
        draft({**files, "pyproject.toml": f"[tool.hostd-job]\n{line}"})


@pytest.mark.parametrize(
    "files",
    [
        {"a.sh": "#HOSTD --build-ssh\n"},
        {"a.sh": "#HOSTD --build-secret=git\n"},
        {"a.sh": "", "pyproject.toml": "[tool.hostd-job]\nbuild-ssh = true"},
        {"a.sh": "", "pyproject.toml": "[tool.hostd-job]\nbuild_secret = ['git']"},
    ],
)
def test_no_file_can_lend_the_users_credentials(draft, files):
    with pytest.raises(InvalidError, match="may not set"):
        draft(files, "a.sh")


def test_credentials_without_a_build_are_refused(draft):
    with pytest.raises(InvalidError, match="need --project"):
        draft({}, build_secret=["git"])


def test_no_step_with_credentials_is_cached_for_the_lab(draft):
    job = draft({"r.txt": "six"}, requirements=["r.txt"], pip=["idna"], build_secret=["git"])
    assert [bool(e.credentials) and not e.shortcut for e in job.image.steps[1:]] == [True, True]


@pytest.mark.parametrize(
    ("line", "given", "way"),
    [
        ("uv run --group train python a.py", {}, "--extra train"),
        ("uv run --frozen --all-extras a.py", {}, "uv sync --all-extras"),
        ("uv run --group train python a.py", {"extra": ["train"]}, ""),
        ("uv run a.py --group baseline", {}, ""),
        ("source .venv/bin/activate", {}, "leave that line out"),
        ("source .venv/bin/activate", {"setup": ["uv venv"]}, ""),
        ("source env/bin/activate", {}, "leave that line out"),
        ("uv venv", {}, "active already"),
        ("git rev-parse HEAD", {}, "--env GIT_COMMIT"),
        ("true", {"setup": ["git rev-parse HEAD > rev"]}, "your own shell"),
        ("true", {"setup": ["git submodule update --init"]}, "in your clone"),
    ],
)
def test_a_readmes_line_that_cannot_work_gets_the_way_that_does(draft, warnings, line, given, way):
    files = package("labfold", more="[dependency-groups]\ntrain = []\n[tool.uv]\npackage = true")
    draft({**files, "run.sh": line}, "run.sh", project=True, **given)
    found = [each for each in warnings if "commit is not recorded" not in each]
    assert [way in each for each in found] == ([True] if way else [])
