"""Derives from the settings of build steps the part that all other work gets.

Build steps may use the admin's passwords for package indexes. Other containers get the addresses
without them, and only variables that are known to hold no secret.
"""

from __future__ import annotations

import configparser
import io
import os
import re
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from urllib.parse import urlsplit

from hostd.build import site as site_settings
from hostd.build.base import read_site
from hostd.build.debian import base_apt
from hostd.build.site import CA_FILE, PASSWORDS_FILE, PIP_FILE, Site
from hostd.config import Config
from hostd.runtime.network.site_network import CA_VARIABLES, MORE_CA_VARIABLES
from hostd.runtime.rules.packages import SITE_DIR, PackageSettings

LOCAL_AUTHORITIES = ("usr/local/share/ca-certificates", "etc/pki/ca-trust/source/anchors")
"""The directories in which an admin adds a certificate authority to a host."""
_VARIABLE = re.compile(
    r"PIP_((EXTRA_)?INDEX_URL|FIND_LINKS|NO_INDEX|TRUSTED_HOST|(DEFAULT_)?TIMEOUT|RETRIES"
    r"|DISABLE_PIP_VERSION_CHECK|PROXY)"
    r"|UV_((DEFAULT_|NO_)?INDEX|(EXTRA_)?INDEX_URL|INDEX_STRATEGY|FIND_LINKS|INSECURE_HOST"
    r"|HTTP_TIMEOUT|NATIVE_TLS|SYSTEM_CERTS|TLS_CA_STORE|PYTHON_INSTALL_MIRROR)"
    r"|(CONDA|MAMBA)_CHANNEL_ALIAS"
)
_URL = re.compile(r"https?://[^\s\"',;]+")
_CERTIFICATE = re.compile(rb"-----BEGIN (?:TRUSTED )?CERTIFICATE-----[^-]*-----END [A-Z ]+-----")


def read_package_settings(config: Config) -> PackageSettings:
    """Read this host's settings, and write their files into the run directory. Blocks."""
    if not config.runtime.inherit_site:
        return PackageSettings()
    site = read_site(config.build)
    has_own_ca = bool(config.build.ca_bundle) or _has_own_authority(site, os.environ)
    found = for_work(site, has_own_ca=has_own_ca, has_proxy=config.runtime.inherit_proxy)
    if not found.files:
        return found
    staged = site_settings.stage(Site(files=found.files), config.run_dir / "site")
    return replace(found, staged=staged)


def _has_own_authority(site: Site, environ: Mapping[str, str]) -> bool:
    """Return whether the host trusts more than its distribution does. If not, images decide."""
    is_named = any(map(environ.get, CA_VARIABLES)) or b"\ncert =" in site.files.get(PIP_FILE, b"")
    return is_named or any(any(Path("/", each).glob("*")) for each in LOCAL_AUTHORITIES)


def for_work(site: Site, *, has_own_ca: bool, has_proxy: bool) -> PackageSettings:
    """Return a site's settings without credentials."""
    found = _CERTIFICATE.findall(site.files.get(CA_FILE, b"")) if has_own_ca else []
    certificates = b"".join(each + b"\n" for each in dict.fromkeys(found))
    apt = _apt_of(site, has_ca=bool(certificates), has_proxy=has_proxy)
    files, ca_env = dict(apt.files), {}
    if certificates:
        files[CA_FILE] = certificates
        ca_env = dict.fromkeys(CA_VARIABLES + MORE_CA_VARIABLES, f"{SITE_DIR}/{CA_FILE}")
    env = _shown({k: v for k, v in site.env.items() if _VARIABLE.fullmatch(k)}, has_proxy)
    if pip := _pip_file(site, has_proxy):
        # With PIP_CONFIG_FILE, pip would no longer read the user's own configuration.
        files[f"pip/{PIP_FILE}"] = pip.encode()
        env["XDG_CONFIG_DIRS"] = f"{SITE_DIR}:/etc/xdg"
    texts = [*env.values(), pip, *(value for _, value in apt.apt_options)]
    texts += [address for source in apt.sources for address in source.addresses]
    return PackageSettings(
        files=files,
        ca_env=ca_env,
        index_env=env,
        apt_env=lambda sources: apt.step_env(has_default_sources=base_apt.is_unchanged(sources)),
        directories=site.directories,
        urls=sorted({url for text in texts for url in _URL.findall(text)}),
    )


def without_credentials(text: str) -> str:
    """Remove the user, the password, the query and conda's token from each URL in a text."""
    text = re.sub(r"(?<=://)(?:(?!://)\S)*@", "", text)
    return re.sub(r"/t/[^/\s]+|\?[^\s,]*", "", text) if "://" in text else text


def _shown(options: Mapping[str, str], has_proxy: bool) -> dict[str, str]:
    """Return options without credentials. A proxy that needs a password is left out whole."""
    return {
        name: without_credentials(value)
        for name, value in options.items()
        if not name.lower().endswith("proxy") or (has_proxy and "@" not in value)
    }


def _pip_file(site: Site, has_proxy: bool) -> str:
    given, shown = configparser.RawConfigParser(), configparser.RawConfigParser()
    given.read_string(site.files.get(PIP_FILE, b"").decode())
    for section in given.sections():
        given.remove_option(section, "cert")  # PIP_CERT names the certificates.
        shown[section] = _shown(given[section], has_proxy)
    text = io.StringIO()
    shown.write(text)
    return text.getvalue()


def _apt_of(site: Site, *, has_ca: bool, has_proxy: bool) -> Site:
    """Return apt's part of a site. If its mirror needs a password, images keep their sources."""
    options = _shown({k: v for k, v in site.apt_options if not k.endswith("::CaInfo")}, has_proxy)
    if has_ca:
        options["Acquire::https::CaInfo"] = f"{SITE_DIR}/{CA_FILE}"
    apt = Site(apt_options=tuple(options.items()))
    passwords = site.files.get(PASSWORDS_FILE, b"").decode(errors="replace")
    texts = [text for source in site.sources for text in (source.uri, source.mirrors)]
    hosts = {urlsplit(url).hostname for text in texts for url in _URL.findall(text)}
    if all(without_credentials(each) == each for each in texts) and not any(
        each in passwords for each in filter(None, hosts)
    ):
        files = {k: v for k, v in site.files.items() if k.startswith(("keyrings/", "mirrors/"))}
        apt = replace(apt, files=files, sources=site.sources, keyrings=site.keyrings)
    return site_settings.with_apt_files(apt, passwords=b"")
