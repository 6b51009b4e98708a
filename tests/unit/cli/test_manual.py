"""hostctl prints the manual, and its hints lead there."""

import pytest

from hostd.agent.functions import staging
from hostd.cli import failures
from hostd.cli.settings import Settings
from hostd.errors import InvalidError, NotFoundError
from hostd.shared import manual


@pytest.mark.parametrize("name", ["gangs", "use/gangs", "docs/use/gangs.md#checkpoints"])
def test_a_page_is_found_by_any_of_its_names(name):
    assert manual.text_of(name).startswith("# Work on several hosts\n")


def test_no_two_pages_have_the_same_short_name():
    pages = [each for each in manual.pages() if each != "internals/index"]
    assert len({each.rpartition("/")[2] for each in pages}) == len(pages)


@pytest.mark.parametrize(("name", "hint"), [("tutorail", "tutorial"), ("../../README", "lists")])
def test_an_unknown_page_gets_a_hint(name, hint):
    with pytest.raises(NotFoundError) as raised:
        manual.text_of(name)
    assert hint in raised.value.hint


@pytest.mark.parametrize(
    ("variable", "value", "shown"),
    [
        ("HOSTD_URL", "http://lab:7900", "http://lab:7900/manual/reference/sdk#volume"),
        ("HOSTD_SOCKET", "/nowhere", "`hostctl manual sdk`"),
    ],
)
def test_a_hint_gives_the_address_of_the_page_that_it_names(
    monkeypatch, capsys, variable, value, shown
):
    monkeypatch.delenv("HOSTD_URL", raising=False)
    monkeypatch.setenv(variable, value)
    failures.report(
        InvalidError("wrong", hint="see docs/reference/sdk.md#volume first"), Settings()
    )
    assert capsys.readouterr().err == f"error: wrong\nhint: see {shown} first\n"


def test_the_copy_for_workspaces_has_the_pages(tmp_path):
    staging._copy_manual(tmp_path)
    assert (tmp_path / "use/workspaces.md").read_text() == manual.text_of("workspaces")
