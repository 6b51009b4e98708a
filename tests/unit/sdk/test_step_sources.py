"""Which repositories and addresses the client finds in an image, and when it asks about them."""

import pytest

from hostd.build.recipe import layer_keys, parse_recipe
from hostd.model import From, ImageConfig, Recipe, Run
from hostd.model.pins import Pin
from hostd.sdk.image import Image
from hostd.sdk.images import step_sources
from hostd.sdk.images.pinning import pinned
from hostd.sdk.projects.steps import ProjectStep
from hostd.sdk.submission.job_arguments import options_of
from hostd.sdk.submission.job_draft import JobDraft
from hostd.sdk.submission.job_script import find_script
from hostd.sdk.waiting import finish
from hostd.shared.package_sources import Source, in_list, shown_name
from tests.support.projects import package, pyproject, write_files

GIT, WHEEL = "https://git.example/lab/text.git", "https://files.example/a-1-py3-none-any.whl"
COMMIT = "3f" * 20
BRANCH, MAIN = f"text @ git+{GIT}@main", Source(GIT, "main")
MAYBE = MAIN._replace(is_required=False)
UV = "[tool.uv]\npackage = false"
UV_LOCK = f'[[package]]\nname = "text"\nsource = {{ git = "{GIT}?rev=main#{COMMIT}" }}\n'
POETRY = f'[tool.poetry.dependencies]\ntext = {{ git = "{GIT}", branch = "main" }}\n'
POETRY_LOCK = (
    f'[[package]]\nname = "text"\n[package.source]\ntype = "git"\nurl = "{GIT}"\n'
    f'reference = "main"\nresolved_reference = "{COMMIT}"\n'
)


@pytest.fixture
def image_of(tmp_path, monkeypatch):
    def make(files, *words, **given):
        monkeypatch.chdir(write_files(tmp_path, {".git/HEAD": "", **files}))
        script = find_script(words := words or ("true",))
        return JobDraft(words, script, *options_of(given, script, print), print).image

    return make


def moving(image):
    found = []
    for number, step in enumerate(image.steps):
        if isinstance(step, ProjectStep):
            found += step_sources.of_project(step)[0]
        elif isinstance(step, dict) and step["op"] == "run":
            found += step_sources.of_command(step, image.steps[:number])
    return [each for each in found if not each.content]


@pytest.mark.parametrize(
    ("line", "sources"),
    [
        (BRANCH, [MAIN]),
        (f"-e git+{GIT}#egg=text", [Source(GIT, "")]),
        (f"git+{GIT}@fix/a#egg=a&subdirectory=py", [Source(GIT, "fix/a", "", "py")]),
        ("git+ssh://git@git.example/a.git", [Source("ssh://git@git.example/a.git", "")]),
        ("git+https://ada:${T}@git.example/a@v1", [Source("https://ada:${T}@git.example/a", "v1")]),
        (f"git+{GIT}@20260101", [Source(GIT, "20260101")]),
        (f"git+{GIT}@{COMMIT}", [Source(GIT, COMMIT, COMMIT)]),
        (f"{BRANCH} ; sys_platform == 'win32'", [MAYBE]),
        (f"a[b]@{WHEEL}  # the lab's", [Source(WHEEL)]),
        (f"{WHEEL}#sha256=ab", []),
        (f"a @ {WHEEL} \\\n  --hash=sha256:ab", []),
        ("--extra-index-url https://ada:secret@index.example/simple", []),
        (f"# {BRANCH}", []),
    ],
)
def test_a_line_of_a_list_gives_its_source(line, sources):
    assert in_list(line) == sources


@pytest.mark.parametrize(
    ("files", "sources"),
    [
        ({"requirements.txt": "-r more/a.txt", "more/a.txt": BRANCH}, [MAIN]),
        ({"environment.yml": f"dependencies:\n  - pip:\n    - {BRANCH}\n"}, [MAIN]),
        (
            {
                "setup.py": f"from setuptools import setup\nsetup(name='a', install_requires=['{BRANCH}'])"
            },
            [MAYBE],
        ),
        (
            {
                "setup.py": "from setuptools import setup\n"
                "setup(name='a', install_requires=read('deps.txt'), license=read('LICENSE.txt'))",
                "deps.txt": BRANCH,
                "LICENSE.txt": "See\n  https://licenses.example/a\n",
            },
            [MAYBE],
        ),
        ({"pyproject.toml": POETRY}, [Source(GIT, "refs/heads/main")]),
        ({"pixi.toml": f'[pypi-dependencies]\ntext = {{ git = "{GIT}" }}\n'}, [Source(GIT, "")]),
        ({**package("study", "lib"), **package("lib", BRANCH, at="lib")}, [MAYBE]),
        ({**package("study"), **package("unused", BRANCH, at="unused")}, []),
        (
            {"pyproject.toml": pyproject("a", f"text @ git+{GIT}@next"), "uv.lock": UV_LOCK},
            [Source(GIT, "next")],
        ),
    ],
)
def test_a_project_has_the_sources_that_its_tool_would_resolve(image_of, files, sources):
    assert moving(image_of(files, project=True)) == sources


def test_a_script_has_its_inline_sources(image_of):
    files = {"a.py": f'# /// script\n# dependencies = ["{BRANCH}"]\n# ///\n'}
    assert moving(image_of(files, "a.py", project=True)) == [MAIN]


def test_a_setup_has_the_sources_of_the_script_that_it_runs(image_of):
    files = {"install.sh": "cd lib && pip install -r r.txt", "lib/r.txt": BRANCH}
    assert moving(image_of(files, setup=["bash install.sh"])) == [MAYBE]


def test_a_dockerfile_keeps_dockers_rules():
    assert moving(Image.debian_slim().dockerfile_commands(f"RUN pip install git+{GIT}")) == []


def test_a_title_with_a_quote_is_read():
    assert moving(Image.debian_slim().uv_pip_install(f"{BRANCH} ; os_name == 'nt'")) == [MAYBE]


class NoLab:
    def __getattr__(self, name):
        raise AssertionError(f"the lab was asked: {name}")


@pytest.mark.parametrize(
    ("files", "options"),
    [
        ({}, {"pip": ["six --index-url https://index.example/simple", f"git+{GIT}@{COMMIT}"]}),
        ({}, {"setup": [f"git clone {GIT} && pip install six -f https://files.example/"]}),
        ({"r.txt": f"six\n{WHEEL}#sha256=ab"}, {"requirements": ["r.txt"]}),
        (package("study", "six", more=f'[project.urls]\ncode = "git+{GIT}"'), {"project": True}),
        (
            {"pyproject.toml": pyproject("a", BRANCH, more=UV), "uv.lock": UV_LOCK},
            {"project": True},
        ),
        ({"pyproject.toml": POETRY, "poetry.lock": POETRY_LOCK}, {"project": True}),
    ],
)
def test_without_a_name_that_can_move_no_round_trip_is_added(image_of, files, options):
    finish(pinned(NoLab(), image_of(files, **options), NoLab(), is_queued=True))


def test_a_name_that_can_move_is_asked_about(image_of):
    with pytest.raises(AssertionError, match="the lab was asked"):
        finish(pinned(NoLab(), image_of({}, pip=[BRANCH]), NoLab(), is_queued=True))


def planned(address, content):
    step = Run(command="true", pins=[Pin(address=address, revision="main", content=content)])
    return parse_recipe(Recipe(steps=[From(image="debian_slim"), step])).steps(ImageConfig())


def test_another_commit_gives_another_key():
    assert layer_keys("", planned(GIT, COMMIT)) != layer_keys("", planned(GIT, "4e" * 20))


def test_a_token_is_in_no_label_and_keeps_the_layer_private():
    (step,) = planned("https://ada:s3cret@git.example/a", COMMIT)
    assert step.config.labels == {"hostd.source.https://git.example/a@main": COMMIT}
    assert step.has_credentials


def test_a_signed_address_is_shown_without_its_signature():
    assert shown_name(f"{WHEEL}?token=s3cret", None) == WHEEL
