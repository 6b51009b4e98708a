"""What a machine needs to become a host or a client: an installer and this very version.

A host that was installed from a bundle serves that archive. The wheel, for laptops and for machines
that the archive does not fit, is packed from the files that run here.
"""

from __future__ import annotations

import base64
import hashlib
import importlib.metadata
import io
import platform
import re
import shlex
import sys
import zipfile
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cache
from pathlib import Path

import hostd
from hostd.errors import NotFoundError

PACKAGE = Path(hostd.__file__).parent
SCRIPT = "install.sh"
CLIENT_SCRIPT = "client.sh"
VERSION = hostd.__version__
_REACHES_LAB = """\
lab={address} reached=0
curl -sk -o /dev/null --max-time 10 --pinnedpubkey {pin} "https://$lab/ca.crt" </dev/null ||
    reached=$?
case $reached in 6 | 7 | 28)
    echo "error: this machine cannot reach the lab at $lab"
    echo "hint: open that port for it; a machine outside the lab's network needs none if you add\
 it with hostctl host add --role guest"
    exit 5
esac
"""
"""Fails early if curl cannot resolve the name (6), cannot connect (7) or runs out of time (28).
The installer explains every other failure."""
_TIMESTAMP = (2020, 1, 1, 0, 0, 0)
"""Of every file: the same version gives the same bytes on every host."""


@dataclass(frozen=True, slots=True)
class Archive:
    """The archive of a bundle, as install.sh keeps it in the environment that it made of it."""

    path: Path
    sha256: str


def kept_archive() -> Archive | None:
    """The archive that this version was installed from; None when it came by other means."""
    kept = Path(sys.prefix, "share/hostd")
    if not ((kept / "bundle.tar").exists() and (kept / "bundle.sha256").exists()):
        return None
    return Archive(kept / "bundle.tar", (kept / "bundle.sha256").read_text().strip())


def archive_name(version: str = VERSION, *, architecture: str = platform.machine()) -> str:
    """File name of the archive of a bundle."""
    return f"hostd-{version}-linux-{architecture}.tar"


def version_of(wheel: zipfile.ZipFile) -> str:
    """The version of hostd in a wheel.

    Raises:
        KeyError: it is no wheel of hostd.
    """
    for name in wheel.namelist():
        if found := re.match(r"hostd-([^/-]+)\.dist-info/", name):
            return found[1]
    raise KeyError("dist-info")


def wheel_name() -> str:
    """File name of the wheel of this version."""
    return f"hostd-{hostd.__version__}-py3-none-any.whl"


@cache
def wheel() -> bytes:
    """This version of hostd as a wheel (PyPA's binary distribution format). Blocks: about 0.1 s."""
    packed = io.BytesIO()
    information = f"hostd-{hostd.__version__}.dist-info"
    record = []
    with zipfile.ZipFile(packed, "w", zipfile.ZIP_DEFLATED) as archive:
        for name, content in (*_program(), *_metadata(information)):
            _add(archive, name, content)
            hashed = base64.urlsafe_b64encode(hashlib.sha256(content).digest()).decode()
            record.append(f"{name},sha256={hashed.rstrip('=')},{len(content)}\n")
        record.append(f"{information}/RECORD,,\n")
        _add(archive, f"{information}/RECORD", "".join(record).encode())
    return packed.getvalue()


def _add(archive: zipfile.ZipFile, name: str, content: bytes) -> None:
    entry = zipfile.ZipInfo(name, _TIMESTAMP)
    entry.compress_type = zipfile.ZIP_DEFLATED
    entry.external_attr = 0o644 << 16
    archive.writestr(entry, content)


def _program() -> Iterator[tuple[str, bytes]]:
    yield from _files(PACKAGE, "hostd")
    # A project has these beside the package, an installed hostd has them in it.
    for name in (SCRIPT, "ui", "docs"):
        if not (PACKAGE / name).exists():
            yield from _files(PACKAGE.parent / name, f"hostd/{name}")


def _files(path: Path, name: str) -> Iterator[tuple[str, bytes]]:
    if path.is_file():
        yield name, path.read_bytes()
    elif path.name != "__pycache__":
        for each in sorted(path.iterdir()):
            yield from _files(each, f"{name}/{each.name}")


def _metadata(directory: str) -> Iterator[tuple[str, bytes]]:
    installed = importlib.metadata.distribution("hostd")
    for name in ("METADATA", "entry_points.txt"):
        yield f"{directory}/{name}", (installed.read_text(name) or "").encode()
    tags = "Wheel-Version: 1.0\nGenerator: hostd\nRoot-Is-Purelib: true\nTag: py3-none-any\n"
    yield f"{directory}/WHEEL", tags.encode()


def _script_path() -> Path:
    """An installed hostd has the installer in its package; a project has it beside."""
    for path in (PACKAGE / SCRIPT, PACKAGE.parent / SCRIPT):
        if path.exists():
            return path
    raise NotFoundError(f"{SCRIPT} is not part of this installation")


def filled_in(script: str, values: Mapping[str, str]) -> str:
    """A shell script with values in its lines ``NAME=''``."""
    for name, value in values.items():
        line = f"\n{name}=''\n"
        assert script.count(line) == 1, f"the script has no line {line!r}"
        script = script.replace(line, f"\n{name}={shlex.quote(value)}\n")
    return script


def script_with(*, url: str, archives: Mapping[str, str]) -> str:
    """The installer, told where archives are served, and their SHA-256 by name."""
    bundles = " ".join(f"{name}:{sha256}" for name, sha256 in archives.items())
    values = {"BUNDLES": bundles, "BUNDLE_URL": url.rstrip("/")}
    return filled_in(_script_path().read_text(), values)


def install_script(address: str, curl_pin: str) -> str:
    """The installer, told to fetch hostd from this host and to accept only this host's key."""
    url, kept = f"https://{address}", kept_archive()
    script = script_with(url=url, archives={archive_name(): kept.sha256} if kept else {})
    return filled_in(script, {"SERVED_BY": url, "SERVED_PIN": curl_pin})


def client_script(*, url: str, curl_pin: str, urls: Sequence[str], ca: str) -> str:
    """What installs this version's client from ``url`` and logs in at ``urls``."""
    values = {"SERVED_BY": url, "SERVED_PIN": curl_pin, "WHEEL": wheel_name()}
    values |= {"URLS": ",".join(urls), "CA": ca}
    return filled_in((PACKAGE / CLIENT_SCRIPT).read_text(), values)


def curl_for(url: str) -> str:
    """Return the command that prints a script. It follows redirects, but never from HTTPS to HTTP.

    Without that option, curl prints the body of a redirect and succeeds.
    """
    return f"curl {_redirect_options(url)} {shlex.quote(url)}"


def _redirect_options(url: str) -> str:
    # zsh would take an unquoted word that begins with = for the name of a program.
    return '-fsSL --proto-redir "=https"' if url.startswith("https:") else "-fsSL"


def client_command(url: str, curl_pin: str) -> str:
    """What to type on a laptop, before a token. Without a pin, curl checks as it always does."""
    options = (
        f"-fsSk --pinnedpubkey {shlex.quote(curl_pin)}" if curl_pin else _redirect_options(url)
    )
    return f"curl {options} {shlex.quote(f'{url}/{CLIENT_SCRIPT}')} | sh -s --"


def windows_client_script(*, url: str, urls: Sequence[str], ca: str) -> str:
    """Return the counterpart of ``client_script`` for Windows. Blocks while it packs the wheel."""
    settings = {"wheel_url": f"{url}/hostd.whl", "wheel_name": wheel_name()}
    settings |= {"wheel_sha256": hashlib.sha256(wheel()).hexdigest()}
    settings |= {"urls": ",".join(urls), "ca": ca}
    script = (PACKAGE / "sdk/platform/install_windows.py").read_text()
    before, after = script.split("SETTINGS: dict[str, str] = {}")
    return f"{before}SETTINGS = {settings!a}{after}"


def windows_client_command(url: str, curl_pin: str) -> str:
    """Return the counterpart of ``client_command`` for PowerShell and the Command Prompt."""
    options = f'-fsSk --pinnedpubkey "{curl_pin}"' if curl_pin else _redirect_options(url)
    return f'curl.exe {options} "{url}/client.py" | python -'


def install_command(address: str, curl_pin: str, token: str) -> str:
    """What to type on a new machine. curl checks the host's key, hostd the cluster's."""
    url = f"https://{address}/{SCRIPT}"
    return (
        f"curl -fsSk --pinnedpubkey {shlex.quote(curl_pin)} {url}"
        f" | sudo sh -s -- --yes --join {address} --token {token}"
    )


def join_script(address: str, curl_pin: str, token: str) -> str:
    """The installer with its arguments inside, so that the token is on no command line."""
    arguments = f"set -- --yes --join {address} --token {shlex.quote(token)}\n"
    check = _REACHES_LAB.format(address=shlex.quote(address), pin=shlex.quote(curl_pin))
    return arguments + check + install_script(address, curl_pin)
