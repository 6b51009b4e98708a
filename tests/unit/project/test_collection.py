"""No test is left out without a word."""

from fnmatch import fnmatch


def test_pytest_looks_into_every_folder_that_has_tests(pytestconfig):
    top = pytestconfig.rootpath / "tests"
    folders = {name for path in top.rglob("test_*.py") for name in path.relative_to(top).parts[:-1]}
    ignored = pytestconfig.getini("norecursedirs")
    assert {name for name in folders if any(fnmatch(name, each) for each in ignored)} == set()
