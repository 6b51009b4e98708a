"""Decides which parts of a secret's variables are confidential. Pure.

A secret often holds settings beside its keys, such as ``DEBUG=1`` or ``WANDB_PROJECT=llama``.
Treating those as confidential would garble every log and protect nothing.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import NamedTuple

from hostd.shared.addresses import logins_in

_CREDENTIAL_NAME = re.compile(
    r"(?i)(key|token|secret|pass(word|wd|phrase)?|pwd|credentials?|auth|sig(nature)?)($|[^a-z])"
)
_SETTING_NAME = re.compile(
    r"(?i)(^|^pg|[_.-])(user|username|login|host|port|email|region|entity|project|mode|level"
    r"|home|dir|path|file)$"
)
_TRIVIAL = re.compile(
    rb"(?i)true|false|none|null|[-+]?(\d*\.\d+|\d+(?=e))(e[-+]?\d+)?|<[\w|/]+>|\[\w+\]|[ -/:-@]*"
)
"""Switches, fractions, punctuation, and names in brackets such as those of a tokenizer."""
_JSON_FIELD = re.compile(rb'"([\w-]{1,64})"\s*:\s*"((?:[^"\\]|\\.)*)"')
_ASSIGNMENT = re.compile(
    rb"""(?<![\w.-])([\w.-]{1,64})(?:[ \t]*[=:][ \t]*|(?<=password)[ \t]+)["']?([^\s"'&;#]+)"""
)
_PATH_TOKEN = re.compile(rb"(?<=/)[\w:-]{20,}")
_CERTIFICATE = re.compile(rb"-----BEGIN CERTIFICATE-----[^-]*-----END CERTIFICATE-----")
_RANDOM = re.compile(rb"(?=.*\d)(?=.*[A-Za-z])[\w+=.-]{12,}|[A-Za-z0-9+/=]{40,}")
_OPENSSH_HEAD = b"b3BlbnNzaC1rZXktdjE"
"""The first line of every unencrypted key of OpenSSH begins like this."""


class Part(NamedTuple):
    """A confidential text, which has no line break."""

    text: bytes
    is_distinctive: bool
    """No file contains it by chance, so one that does has a copy of the secret."""


def confidential_parts(name: str, value: bytes) -> Iterator[Part]:
    """Yield what must not be shown of a variable or of a secret file."""
    value = _CERTIFICATE.sub(b"", value)
    yield from credentials_in(value)
    lines = [each.strip() for each in value.splitlines() if each.strip()]
    if len(lines) > 1:
        for line in lines:
            if len(line) >= 8 and not line.startswith(b"-----") and not _TRIVIAL.fullmatch(line):
                is_key = bool(_RANDOM.fullmatch(line)) and not line.startswith(_OPENSSH_HEAD)
                yield Part(line, is_distinctive=is_key)
    elif b"://" in value:
        # Without a password, the address itself may be the key, as that of a webhook is.
        if not any(credentials_in(value)) and not _SETTING_NAME.search(name):
            for text in (*lines, *_PATH_TOKEN.findall(value)):
                yield Part(text, is_distinctive=False)
    elif lines:
        yield from _of_line(name, lines[0])


def credentials_in(text: bytes) -> Iterator[Part]:
    """Yield the passwords in addresses, and the values of fields that are named like one."""
    for login in logins_in(text):
        yield from _of_line("password", login.password)
    for name, value in (*_JSON_FIELD.findall(text), *_ASSIGNMENT.findall(text)):
        if _CREDENTIAL_NAME.search(name.decode()):
            for line in value.split(b"\\n"):
                if not line.startswith(b"-----"):
                    yield from _of_line(name.decode(), line)


def _of_line(name: str, text: bytes) -> Iterator[Part]:
    if _SETTING_NAME.search(name) or _TRIVIAL.fullmatch(text):
        return
    if _CREDENTIAL_NAME.search(name):
        length_min = 6 if text.isdigit() else 4
        is_distinctive = len(text) >= (12 if text.isalpha() or text.isdigit() else 8)
    elif name.startswith("HOSTD_"):  # A job that is opened gets its id and name in this way.
        return
    else:
        length_min = 10 if text.isdigit() else 8 if text.isalpha() else 6
        is_distinctive = bool(_RANDOM.fullmatch(text))
    if len(text) >= length_min:
        yield Part(text, is_distinctive)
