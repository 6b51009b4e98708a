"""A change voids the passes of exactly those tests that it can affect."""

import pytest

from tests.support.resume.content import Content, git

FILES = {
    "hostd/code.py": "",
    "hostd/DESIGN.md": "",
    "docs/figures.md": "",
    "docs/tutorial.md": "",
    "tests/guides.py": 'PAGE = "docs/tutorial.md"',
    "tests/test_plain.py": "",
    "tests/test_borrower.py": "from tests.test_plain import helper",
    "tests/test_guide.py": "from tests import (\n    guides,\n)",
    "tests/test_links.py": 'PAGES = glob("*.md")',
}
TESTS = {"plain", "borrower", "guide", "links"}


@pytest.fixture
def root(tmp_path):
    for path, text in FILES.items():
        (tmp_path / path).parent.mkdir(exist_ok=True)
        (tmp_path / path).write_text(text)
    git(tmp_path, "init")
    git(tmp_path, "add", ".")
    return tmp_path


def digests(root):
    content = Content(root)
    of_tests = {name: content.digest_for(f"tests/test_{name}.py::test") for name in TESTS}
    return {**of_tests, "product": content.product_digest()}


@pytest.mark.parametrize(
    ("path", "voided"),
    [
        ("hostd/code.py", {*TESTS, "product"}),
        ("hostd/new.py", {*TESTS, "product"}),
        ("tests/guides.py", TESTS),
        ("hostd/DESIGN.md", {"links"}),
        ("docs/figures.md", {"links"}),
        ("docs/tutorial.md", {"guide", "links"}),
        ("tests/test_guide.py", {"guide"}),
        ("tests/test_plain.py", {"plain", "borrower"}),
    ],
)
def test_change_voids_the_tests_that_depend_on_it(root, path, voided):
    before = digests(root)
    with (root / path).open("a") as file:
        file.write("\n# changed")
    assert {name for name, _ in digests(root).items() - before.items()} == voided


def test_staging_a_change_voids_nothing(root):
    (root / "hostd/code.py").rename(root / "hostd/other.py")
    before = digests(root)
    git(root, "add", "--all")
    assert digests(root) == before
