"""The generated lists of the reference are those of the code."""

import pytest

from hostd.control.settings.descriptions import DESCRIPTIONS, plain_description
from scripts.reference import markdown, pages, settings


def test_the_generated_pages_are_current():
    stale = [page.name for page, text in pages.generate().items() if page.read_text() != text]
    assert stale == [], "run make reference"


def test_a_setting_without_a_description_is_refused(monkeypatch):
    monkeypatch.delitem(DESCRIPTIONS, "fs.mode")
    with pytest.raises(ValueError, match="fs.mode"):
        settings.lists()


def test_a_list_whose_page_has_no_region_for_it_is_refused(tmp_path):
    (page := tmp_path / "page.md").write_text("<!-- generated: old -->\n<!-- end -->\n")
    with pytest.raises(ValueError, match="new"):
        pages.filled(page, {"old": "", "new": ""})


def test_the_prose_around_a_list_stays(tmp_path):
    (page := tmp_path / "page.md").write_text("A\n<!-- generated: x -->\nstale\n<!-- end -->\nB\n")
    expected = "A\n<!-- generated: x -->\n\n\\1\n\n<!-- end -->\nB\n"
    assert pages.filled(page, {"x": "\\1"}) == expected


def test_help_texts_stay_text_in_markdown():
    assert markdown.prose("0 * * <dir>\n``a*b``") == r"0 \* \* \<dir> `a*b`"


def test_the_web_ui_gets_a_description_without_markdown():
    assert plain_description("limits.preempt_after_s").endswith("before it may be preempted.")
