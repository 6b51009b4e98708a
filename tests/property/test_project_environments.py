"""An environment that begins from a previous one equals a fresh build, file by file.

Real uv and pip install from an index of the test's own. ``make fuzz`` tells longer, new stories.
"""

import os
import random
import re

import pytest

import hostd
from hostd.runner.project.previous_installs import FILES_MIN
from hostd.runner.project.tool_versions import TESTED
from tests.integration.build.wheel_index import SITE, differences, wheel
from tests.integration.build.wheel_lab import WITHOUT, open_lab
from tests.support.project_builds import (
    AFRESH,
    INSTALLERS_OWN,
    PREVIOUS,
    build,
    project_with,
    try_build,
)
from tests.support.projects import renaming_package

pytestmark = [pytest.mark.anyio, pytest.mark.root, pytest.mark.slow, pytest.mark.timeout(1_800)]
IS_FUZZING = os.environ.get("HOSTD_TEST_FUZZ") == "1"
LONG_ROUNDS = int(os.environ.get("HOSTD_TEST_EXAMPLES", "50")) if IS_FUZZING else 10
CLASHING = {"cv", "cv_headless", "same_script"}
"""uv by itself installs these at the same time, so that chance decides which file wins."""
EVERY_KIND = {
    "heavy/run.sh*": "#!/bin/sh\n",
    "heavy/python2.py": "print 'does not compile'\n",
    "heavy/with space, é.txt": "x" * 2_000,
    "heavy.pth": "/heavy\n",
    "@.data/scripts/old-style*": "#!python\nprint('old')\n",
    "@.data/data/share/heavy/notes.txt": "notes\n",
    "@.data/headers/heavy.h": "int heavy;\n",
    "@.data/purelib/moved.py": "MOVED = 1\n",
    "@.dist-info/licenses/LICENSE": "free\n",
    "@.dist-info/entry_points.txt": "[console_scripts]\nheavy = heavy:main\n",
}
EXTRA = 'Provides-Extra: more\nRequires-Dist: space_b; extra == "more"\n'


def large(name, version, *, at=None, files=None, metadata="", mark=""):
    """Return a wheel that is large enough for an install record. Each version has other files."""
    at, text = at or name, f"VALUE = '{name} {version} {mark}'\n"
    own = {f"{at}/data/{number}.txt": text for number in range(FILES_MIN)}
    own |= {f"{at}/__init__.py": text, f"{at}/v{version}/module.py": text}
    return wheel(name, version, own | (files or {}), metadata=metadata)


def index():
    """Yield three versions of each package."""
    for version in "123":
        needs = {"1": "Requires-Dist: small<3\n", "2": "Requires-Dist: space_a\n", "3": ""}[version]
        yield large("heavy", version, files=EVERY_KIND, metadata=needs + EXTRA)
        yield large("space_a", version, at="space/a")
        yield large("space_b", version, at="space/b", metadata="Requires-Dist: small\n")
        yield large("cv", version, at="cv2")
        yield large("cv_headless", version, at="cv2")
        yield wheel("small", version, {"space/small.py": f"VALUE = {version}\n"})
        yield wheel("limiting", version, {"limiting.py": ""}, metadata="Requires-Dist: heavy<3\n")
        yield wheel("same_script", version, {"@.data/scripts/old-style*": "#!/bin/sh\n"})


@pytest.fixture(scope="module")
async def lab(tmp_path_factory, anyio_backend):
    async with open_lab(tmp_path_factory.mktemp("wheels") / "data") as made:
        made.offer(f"uv=={TESTED['uv']}")
        made.packages.update(index())
        yield made


def previous_in(said):
    """Return the packages that a build has not installed again."""
    found = re.findall(f"{PREVIOUS}(.*)", said.rpartition(AFRESH)[2].rpartition(WITHOUT)[2])
    return {name for line in found for name in line.split(", ")}


async def checked(lab, plan, files, *, is_exact=True, **options):
    """Build a project, compare it with a fresh build, and return the image and the log."""
    image, said = await build(lab, plan, files, **options)
    fresh, fresh_said = await build(lab, plan, files, is_afresh=True, **options)
    assert PREVIOUS not in fresh_said
    found = differences(lab.workshop, image, fresh)
    if not is_exact:
        found = {path: found[path] for path in found if not path.endswith("/bin/old-style")}
    assert not found, said
    return image, said


def change(chance, wanted):
    """Add, remove or change one requirement. The first packages are the most likely ones."""
    names = ["heavy", "space_a", "small", "space_b", "cv", "cv_headless", "limiting", "same_script"]
    (name,) = chance.choices(names, [3, 2, 2, 2, 2, 2, 1, 1])
    if name in wanted and len(wanted) > 1 and chance.random() < 0.4:
        del wanted[name]
        return
    versions = ["", "==1", "==2", "<3"] if name != "small" else ["", "==1", "==2"]
    extra = chance.choice(["", "[more]"]) if name == "heavy" else ""
    wanted[name] = f"{name}{extra}{chance.choice(versions)}"


@pytest.mark.parametrize(
    ("tool", "rounds"),
    [
        ("uv pip", 3),
        *(
            pytest.param(each, LONG_ROUNDS, marks=pytest.mark.long)
            for each in ("uv pip", "uv", "script", "pip")
        ),
    ],
)
async def test_random_changes_give_the_files_of_a_fresh_build(lab, tool, rounds):
    seed = random.random() if IS_FUZZING else f"{tool} {rounds}"
    print(f"seed: {seed!r}")
    chance, wanted, reused = random.Random(seed), {"heavy": "heavy==2", "cv": "cv"}, set()
    await build(lab, *project_with(lab, tool, list(wanted.values())))
    for number in range(rounds):
        for _ in range(chance.randint(1, 2)):
            change(chance, wanted)
        project = project_with(lab, tool, chance.sample(sorted(wanted.values()), len(wanted)))
        is_exact = tool == "pip" or "same_script" not in wanted
        image, said = await checked(lab, *project, is_exact=is_exact)
        reused |= previous_in(said)
        if number % 3 == 0 and (tool == "pip" or len(CLASHING & wanted.keys()) < 2) and is_exact:
            plain, _ = await build(lab, *project, uses_store=False)
            found = differences(lab.workshop, image, plain)
            assert not {path: found[path] for path in found if not INSTALLERS_OWN.search(path)}
    assert reused or tool == "pip"


def uv_pip(lab, *requirements, options=()):
    plan, files = project_with(lab, "uv pip", requirements)
    return {**plan, "arguments": [*plan["arguments"], *options]}, files


async def test_uv_links_only_the_package_that_is_new(lab):
    await build(lab, *uv_pip(lab, "heavy==2"))

    _, said = await build(lab, *uv_pip(lab, "heavy==2", "small"))

    assert previous_in(said) == {"heavy", "space-a"}
    assert "Installed 1 package in" in said


@pytest.mark.long
@pytest.mark.parametrize("tool", ["uv pip", "uv", "script"])
async def test_a_package_is_marked_as_requested_only_while_the_project_lists_it(lab, tool):
    await build(lab, *project_with(lab, tool, ["heavy==2", "space_a"]))

    for listed in (["heavy==2"], ["heavy==2", "space_a"]):
        _, said = await checked(lab, *project_with(lab, tool, listed))
        assert previous_in(said) == {"heavy", "space-a"}, said


@pytest.mark.long
async def test_a_release_since_the_previous_environment_is_installed(lab):
    lab.packages.update([large("moving", "1")])
    await build(lab, *uv_pip(lab, "moving"))
    lab.packages.update([large("moving", "2")])

    image, _ = await checked(lab, *uv_pip(lab, "moving", "small"))

    assert lab.workshop.has(image, f"{SITE}/moving/v2")


@pytest.mark.long
async def test_the_same_version_from_another_source_is_that_sources(lab):
    name, usual = large("twice", "1", mark="usual")
    lab.packages.update({name: usual, f"other/{name}": large("twice", "1", mark="other")[1]})
    lab.packages[f"direct/{name}"] = large("twice", "1", mark="direct")[1]
    projects = {
        "usual": uv_pip(lab, "twice"),
        "direct": uv_pip(lab, f"twice @ {lab.url}/direct/{name}"),
        "other": uv_pip(lab, "twice", options=["--index", f"{lab.url}/other"]),
    }
    for mark in (*projects, *projects):
        image, _ = await build(lab, *projects[mark])
        assert mark.encode() in lab.workshop.read(image, f"{SITE}/twice/__init__.py")


@pytest.mark.long
async def test_a_later_build_of_a_version_replaces_the_earlier_one(lab):
    name, first = large("rebuilt", "1")
    lab.packages[name] = first
    await build(lab, *uv_pip(lab, "rebuilt"))
    lab.packages[name.replace("-1-", "-1-2-")] = large("rebuilt", "1", mark="second")[1]

    for _ in range(2):
        image, _ = await build(lab, *uv_pip(lab, "rebuilt"))
        assert b"second" in lab.workshop.read(image, f"{SITE}/rebuilt/__init__.py")


@pytest.mark.long
async def test_a_wrong_hash_is_refused_for_a_package_of_the_previous_environment(lab):
    await build(lab, *uv_pip(lab, "cv==3"))

    image, said = await try_build(lab, *uv_pip(lab, f"cv==3 --hash=sha256:{'0' * 64}"))

    assert image is None
    assert "Hash mismatch" in said


@pytest.mark.long
async def test_a_script_that_two_packages_have_makes_the_step_begin_afresh(lab):
    await build(lab, *uv_pip(lab, "heavy==3"))

    _, said = await build(lab, *uv_pip(lab, "heavy==3", "same_script"))
    _, later = await checked(lab, *uv_pip(lab, "heavy==3"))

    assert AFRESH in said
    assert WITHOUT not in said
    assert not previous_in(later)


@pytest.mark.long
async def test_the_packages_of_the_base_image_count_as_in_a_fresh_build(lab):
    base = hostd.Image.debian_slim().pip_install("space_a==1", "small==1", "cv==1")
    await build(lab, *uv_pip(lab, "heavy==2", "cv==2"), base=base)

    image, said = await checked(lab, *uv_pip(lab, "heavy==2", "cv==2", "small==2"), base=base)

    assert previous_in(said) == {"heavy"}
    assert lab.workshop.has(image, f"{SITE}/space/a/v1")


@pytest.mark.long
async def test_an_own_package_and_a_built_one_are_installed_beside_the_previous_packages(lab):
    plan, files = uv_pip(lab, "heavy==2", "source")
    backend = renaming_package("own")
    text = backend["backend.py"].replace("time.time_ns()", "0").replace("os.rename", "shutil.move")
    backend["backend.py"] = f"import shutil\n{text}build_editable = build_wheel\n"
    project = {**plan, "package": "required"}, {**files, **backend}
    for _ in range(2):  # The first one builds the source package, and so does without the store.
        await build(lab, *project)

    image, said = await build(lab, *project)
    fresh, _ = await build(lab, *project, is_afresh=True)

    assert previous_in(said) == {"heavy", "space-a"}
    # uv notes the time of the project's files, and lists that note in RECORD.
    found = differences(lab.workshop, image, fresh)
    assert not {path: found[path] for path in found if "/own-1.0.dist-info/" not in path}


@pytest.mark.long
@pytest.mark.parametrize("options", [{"owner": "bob"}, {"force": True}], ids=["user", "rebuild"])
async def test_another_user_and_a_rebuild_get_nothing_of_a_previous_environment(lab, options):
    await build(lab, *uv_pip(lab, "heavy==2"))

    _, said = await build(lab, *uv_pip(lab, "heavy==2"), **options)

    assert PREVIOUS not in said
