"""Every name has one spelling of its own, and a disk that needs Unicode keeps names apart."""

from itertools import product

import pytest

from hostd.sdk.platform.names import Disk, LocalNames
from hostd.shared.file_names import as_spelled, quoted, spell, unspell

PARTS = [b"\\", b"x", b"5c", b"e9", b"\\xc3", b"\\xa9", b"\xe9", b"\xc3", b"\xa9", b"/"]


def test_every_name_comes_back_from_its_spelling():
    names = (b"".join(parts) for count in range(6) for parts in product(PARTS, repeat=count))

    assert [name for name in names if unspell(spell(name).encode().decode()) != name] == []


@pytest.mark.parametrize("name", ["café", "a\\b", r"unit\x2dname", r"\xE9", "漢字"])
def test_an_ordinary_name_is_its_own_spelling(name):
    assert spell(name) == name


@pytest.mark.parametrize("text", [r"\x2e\x2e", r"a\x2fb", r"a\x00", r"\xc3\xa9", r"\x5cn"])
def test_an_escape_that_no_spelling_has_is_plain_text(text):
    assert unspell(text) == text.encode()


def test_a_user_may_give_the_bytes_or_their_spelling():
    assert as_spelled("d\udce9/caf\\xe9") == "d\\xe9/caf\\xe9"


def test_a_disk_that_needs_unicode_gets_the_spellings_with_a_warning(tmp_path):
    said = []
    names = LocalNames(str(tmp_path), said.append, Disk(needs_unicode=True))

    assert [names.local(each) for each in (r"caf\xe9", r"caf\x5cxe9")] == [
        r"caf\xe9",
        r"caf\x5cxe9",
    ]
    assert len(said) == 2


@pytest.mark.parametrize(
    ("name", "shown"),
    [
        ("é/a b".encode(), "'é/a b'"),
        (b"\xe9\x1b[2J\n", r"'\xe9\x1b[2J\n'"),
        (b"a" * 81, f"'{'a' * 80}…'"),
    ],
)
def test_a_quoted_name_is_readable_and_cannot_steer_a_terminal(name, shown):
    assert quoted(name) == shown
