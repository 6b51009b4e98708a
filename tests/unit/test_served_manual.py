"""The served manual: its links, its sidebar, its search, and the names of earlier releases."""

import re
import subprocess
import tomllib
from html import unescape
from urllib.parse import parse_qs, unquote, urljoin, urlsplit

import pytest

from hostd import manual
from hostd.api import manual_pages, manual_sidebar
from hostd.api.manual_pages import BASE
from tests.daemon_process import ROOT
from tests.releases import COMMITS


def visit(address):
    """Return the last response to an address, after redirects."""
    parts = urlsplit(address)
    earlier = parse_qs(parts.query).get("from", [""])[0]
    response = manual_pages._respond(parts.path.removeprefix(BASE) or "index", "", earlier)
    return visit(response.headers["Location"]) if response.status == 302 else response


def leads_somewhere(address):
    response, anchor = visit(address), unquote(urlsplit(address).fragment)
    return response.status == 200 and (not anchor or f' id="{anchor}"' in response.text)


def git(*words):
    return subprocess.check_output(["git", *words], cwd=ROOT, text=True)


def pages_of(commit):
    paths = git("ls-tree", "-r", "--name-only", f"{commit}:docs").split()
    return [each.removesuffix(".md") for each in paths if each.endswith(".md")]


@pytest.mark.parametrize("page", manual.pages())
def test_every_link_of_a_page_leads_to_a_page_and_a_heading(page):
    targets = set(re.findall(r'(?:href|src)="([^":]+)"', visit(BASE + page).text))
    addresses = (urljoin(BASE + page, unescape(each)) for each in targets)
    inside = (each for each in addresses if not re.fullmatch(r"/|/ui/.*", each))
    assert [each for each in inside if not leads_somewhere(each)] == []


def test_the_check_of_links_finds_a_missing_page_or_heading():
    assert not leads_somewhere(f"{BASE}use/nothing")
    assert not leads_somewhere(f"{BASE}use/gpus#nothing")


@pytest.mark.parametrize("version", COMMITS)
def test_every_page_of_a_release_opens_by_its_link(version):
    assert [each for each in pages_of(COMMITS[version]) if not leads_somewhere(BASE + each)] == []


@pytest.mark.parametrize("version", COMMITS)
def test_every_page_of_a_release_is_printed_by_its_full_and_its_short_name(version):
    for page in pages_of(COMMITS[version]):
        assert manual.text_of(f"docs/{page}.md").startswith("# ")
        assert manual.text_of(page.rpartition("/")[2]).startswith("# ")


@pytest.mark.parametrize("version", COMMITS)
def test_the_links_in_the_messages_of_a_release_lead_to_their_headings(version):
    lines = git(
        "grep", "-h", "docs/", COMMITS[version], "--", "hostd/*.py", "ui/*.js", "install.sh"
    )
    places = {page + heading for page, heading in manual.MENTION.findall(lines)}
    assert [each for each in sorted(places) if not leads_somewhere(BASE + each)] == []


def test_messages_name_present_pages_and_headings():
    paths = [*ROOT.glob("hostd/**/*.py"), *ROOT.glob("ui/[lp]*/**/*.js"), ROOT / "install.sh"]
    for path in paths:
        for page, heading in manual.MENTION.findall(path.read_text()):
            assert page in manual.pages(), path
            assert f'id="{heading[1:]}' in manual_pages.rendered(page).html, path


def test_every_earlier_name_leads_to_a_present_page_and_heading():
    for place in manual.moved().values():
        page, _, anchor = place.partition("#")
        assert page in manual.pages()
        assert f'id="{anchor}' in manual_pages.rendered(page).html, place


def test_the_list_of_earlier_names_is_read_as_toml_reads_it():
    assert manual.moved() == tomllib.loads((manual.folder() / manual.MOVED).read_text())


def test_the_link_to_a_moved_section_shows_where_it_is():
    for earlier, place in manual.moved().items():
        if anchor := earlier.partition("#")[2]:
            first = re.search(
                rf'<[^<]* id="{anchor}"[^>]*>[^<]*<[^>]*>', visit(BASE + earlier).text
            )
            assert f'href="{BASE}{place}"' in first[0], earlier


def test_the_sidebar_has_every_page_but_the_internals():
    listed = [page for part in manual_sidebar.parts() for page in part.pages()]
    for_users = [each for each in manual.pages() if not each.startswith(("internals/", "index"))]
    assert sorted(listed) == sorted(for_users)


def test_the_search_leaves_out_the_internals():
    assert "SQLite" in manual.text_of("internals/adr/0004-own-raft-in-one-sqlite-file")
    addresses = [each.address for each in manual_pages.search("sqlite")]
    assert addresses
    assert [each for each in addresses if "/internals/" in each] == []


def test_notes_for_the_tests_are_not_shown():
    marked = [each for each in manual.files().values() if b"<!-- not run" in each.read_bytes()]
    assert marked
    assert [each for each in marked if "<!--" in manual.text_of(each.stem)] == []
