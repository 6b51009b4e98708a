"""Every module of the last releases can be imported by its released path."""

import importlib.util
import pickle
import subprocess
import sys

import pytest

from hostd.moved_modules import MOVED
from tests.daemon_process import ROOT
from tests.releases import COMMITS, SCHEMAS, unpack_release

RELEASES = [version for version, schema in SCHEMAS.items() if schema >= 6]
"""Modules were first moved after 0.5.0."""


def python(program, **options):
    return subprocess.check_output([sys.executable, "-c", program], timeout=120, **options).decode()


@pytest.mark.parametrize("version", RELEASES)
def test_every_released_path_is_found(version):
    listing = ["git", "ls-tree", "-r", "--name-only", COMMITS[version], "hostd"]
    paths = subprocess.check_output(listing, cwd=ROOT, text=True).split()
    gone = [path for path in paths if path.endswith(".py") and not (ROOT / path).exists()]
    names = [path.removesuffix(".py").replace("/", ".") for path in gone]
    assert [name for name in names if importlib.util.find_spec(name) is None] == []


def test_old_path_gives_the_same_objects():
    # Importing modal_startup would give this process a module named modal.
    for name in MOVED.keys() - {"hostd.sdk.modal_startup"}:
        old, new = importlib.import_module(name), importlib.import_module(MOVED[name])
        public = [each for each in vars(new) if each[0] != "_" and each != "TYPE_CHECKING"]
        assert [each for each in public if getattr(old, each) is not getattr(new, each)] == []


def test_unknown_module_stays_an_error():
    with pytest.raises(ModuleNotFoundError):
        importlib.import_module("hostd.sdk.job_nonsense")


def test_start_loads_neither_the_table_nor_a_module_whose_name_a_package_has():
    loaded = python("import sys, hostd, hostd.cli.cloud; hostd.App; hostd.Job; print(*sys.modules)")
    assert {"hostd.moved_modules", "hostd.cli.cloud.commands"} & set(loaded.split()) == set()


@pytest.mark.parametrize("version", RELEASES)
def test_client_of_a_release_opens_pickles_of_moved_classes(tmp_path, version):
    from hostd.sdk.modal_names import modal_experimental, timeouts, tunnel_names
    from hostd.sdk.submission.job_files import JobFile

    classes = [
        JobFile,
        modal_experimental.ClusterInfo,
        timeouts.FunctionTimeoutError,
        tunnel_names.TunnelHost,
    ]
    program = (
        "import hostd, pickle, sys; print(hostd.__version__, len(pickle.load(sys.stdin.buffer)))"
    )
    release = unpack_release(version, tmp_path, "hostd")
    assert python(program, cwd=release, input=pickle.dumps(classes)) == f"{version} 4\n"
