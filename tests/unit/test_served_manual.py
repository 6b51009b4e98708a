"""The served manual: its links, its sidebar and its search."""

import re
from html import unescape
from urllib.parse import unquote, urljoin, urlsplit

import pytest

from hostd.api import manual_pages, manual_sidebar
from hostd.api.manual_pages import BASE
from hostd.shared import manual
from tests.daemon_process import ROOT


def visit(address):
    return manual_pages._respond(urlsplit(address).path.removeprefix(BASE) or "index", "")


def leads_somewhere(address):
    response, anchor = visit(address), unquote(urlsplit(address).fragment)
    return response.status == 200 and (not anchor or f' id="{anchor}"' in response.text)


@pytest.mark.parametrize("page", manual.pages())
def test_every_link_of_a_page_leads_to_a_page_and_a_heading(page):
    targets = set(re.findall(r'(?:href|src)="([^":]+)"', visit(BASE + page).text))
    addresses = (urljoin(BASE + page, unescape(each)) for each in targets)
    inside = (each for each in addresses if not re.fullmatch(r"/|/ui/.*", each))
    assert [each for each in inside if not leads_somewhere(each)] == []


def test_the_check_of_links_finds_a_missing_page_or_heading():
    assert not leads_somewhere(f"{BASE}use/nothing")
    assert not leads_somewhere(f"{BASE}use/gpus#nothing")


def test_messages_name_present_pages_and_headings():
    paths = [*ROOT.glob("hostd/**/*.py"), *ROOT.glob("ui/[lp]*/**/*.js"), ROOT / "install.sh"]
    for path in paths:
        for page, heading in manual.MENTION.findall(path.read_text()):
            assert page in manual.pages(), path
            assert f'id="{heading[1:]}' in manual_pages.rendered(page).html, path


def test_the_sidebar_has_every_page_but_the_internals():
    listed = [page for part in manual_sidebar.parts() for page in part.pages()]
    for_users = [each for each in manual.pages() if not each.startswith(("internals/", "index"))]
    assert sorted(listed) == sorted(for_users)


def test_the_search_leaves_out_the_internals():
    assert "SQLite" in manual.text_of("internals/adr/0004-own-raft-in-one-sqlite-file")
    addresses = [each.section.address for each in manual_pages.search("sqlite")]
    assert addresses
    assert [each for each in addresses if "/internals/" in each] == []


@pytest.mark.parametrize(
    ("question", "page"),
    [
        ("How do I submit a job?", "use/run-jobs"),
        ("submitting jobs", "use/run-jobs"),
        ("How can I share a volume with my colleague?", "use/sharing"),
        ("restoring backups", "admin/backup"),
        ("what do I do when hosts have failed", "admin/when-hosts-fail"),
    ],
)
def test_a_question_finds_its_guide_among_the_first_three(question, page):
    found = [urlsplit(each.section.address).path for each in manual_pages.search(question)]
    assert BASE + page in found[:3]


@pytest.mark.parametrize("query", ['"job', "job AND (", "NEAR(job*", "title:job -x", "job\0"])
def test_the_engines_own_syntax_is_only_text(query):
    assert manual_pages.search(query)


def test_notes_for_the_tests_are_not_shown():
    marked = [each for each in manual.files().values() if b"<!-- not run" in each.read_bytes()]
    assert marked
    assert [each for each in marked if "<!--" in manual.text_of(each.stem)] == []
