"""What all work gets of the site's network: the lab's open servers, its proxy and its CA.

The proxy is the one that the daemon's environment names, or ``build.env``. The site's package
indexes are in ``rules/packages.py``, and their ports are opened here.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from dataclasses import replace
from ipaddress import IPv4Network
from pathlib import Path
from urllib.parse import urlsplit
from urllib.request import proxy_bypass_environment  # type: ignore[attr-defined]  # in every Python 3

from hostd.config import Config, RuntimeConfig
from hostd.errors import ConfigError
from hostd.log import get_logger
from hostd.model import DoctorCheck
from hostd.runtime.firewall.firewall import Opening
from hostd.runtime.network import open_addresses
from hostd.runtime.network.open_addresses import OpenAddress
from hostd.runtime.rules.packages import PackageSettings
from hostd.runtime.spec import BindMount, ContainerSpec

log = get_logger(__name__)

PROXIES = ("http_proxy", "https_proxy", "ftp_proxy", "all_proxy")
NO_PROXY = "no_proxy"
CA_VARIABLES = ("SSL_CERT_FILE", "REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE", "PIP_CERT")
"""Where OpenSSL and uv, requests, curl and pip look for trusted certificates."""
MORE_CA_VARIABLES = (
    *("GIT_SSL_CAINFO", "NODE_EXTRA_CA_CERTS", "AWS_CA_BUNDLE", "CARGO_HTTP_CAINFO"),
    *("CONDA_SSL_VERIFY", "MAMBA_SSL_VERIFY"),
)
CA_TARGET = "/run/hostd/site-ca.crt"
_LOOPBACK = ("localhost", "127.0.0.1", "::1")
_DEFAULT_PORTS = {"http": (80, 1080), "https": (443,)}
"""Of a proxy whose address has no port: curl takes 1080, and Python the scheme's port."""


class SiteNetwork:
    """The site's settings for the containers of one daemon."""

    def __init__(self, config: RuntimeConfig, environ: Mapping[str, str]) -> None:
        """Read the settings; ``environ`` has the proxy variables, in capital or small letters.

        Raises:
            ConfigError: ``runtime.open_addresses`` or ``runtime.ca_bundle`` cannot be used.
        """
        self.servers = open_addresses.parse(config.open_addresses)
        self._subnet = config.subnet
        self._ca_bundle = Path(config.ca_bundle) if config.ca_bundle else None
        if self._ca_bundle is not None and not self._ca_bundle.is_file():
            raise ConfigError(f"runtime.ca_bundle is {config.ca_bundle!r}, which is not a file")
        given = _in_small_letters(environ) if config.inherit_proxy else {}
        self.proxies = {name: given[name] for name in PROXIES if given.get(name)}
        self._no_proxy = given.get(NO_PROXY, "")
        self._entries = [*self.servers, *(e for u in self.proxies.values() for e in _entries(u))]
        self._resolved: dict[str, list[str]] = {}
        self.packages = PackageSettings()
        self.read_packages: Callable[[], PackageSettings] = PackageSettings
        """Reads the host's present settings. Blocks."""

    @property
    def unresolved(self) -> list[str]:
        """The hosts of servers and proxies that have no address that containers could reach."""
        return sorted({e.host for e in self._entries if not e.network} - self._resolved.keys())

    @property
    def ca_bundle(self) -> Path | None:
        """The file of the certificates that all work trusts, if the site has one."""
        return self._ca_bundle

    def proxy_for(self, scheme: str, host: str) -> str | None:
        """Return the proxy through which the daemon reaches a server on a container's behalf."""
        direct = ",".join((self._no_proxy, *_LOOPBACK, *(each.host for each in self.servers)))
        proxy = self.proxies.get(f"{scheme}_proxy") or self.proxies.get("all_proxy")
        if not proxy or self._no_proxy == "*" or proxy_bypass_environment(host, {"no": direct}):
            return None
        return proxy if "://" in proxy else f"http://{proxy}"

    async def openings(self) -> tuple[Opening, ...]:
        """Look the names up; one that gets no answer keeps the addresses that it had."""
        self._resolved |= await open_addresses.resolve(
            {each.host for each in self._entries if each.network is None}
        )
        return open_addresses.openings(self._entries, self._resolved)

    async def index_openings(self) -> tuple[Opening, ...]:
        """Return the ports of the package indexes that have private addresses."""
        entries = [entry for url in self.packages.urls for entry in _entries(url)[:1]]
        self._resolved |= await open_addresses.resolve({e.host for e in entries if not e.network})
        found = open_addresses.openings(entries, self._resolved)
        return tuple(each for each in found if not each.network.is_global)

    async def refresh_packages(self) -> None:
        """Read the settings for installers again. If that fails, the last ones stay."""
        try:
            self.packages = await asyncio.to_thread(self.read_packages)
        except (OSError, ValueError) as error:
            log.warning("the site's package settings cannot be read", error=str(error))

    def equip(self, spec: ContainerSpec, *, has_proxy: bool = True) -> ContainerSpec:
        """Return the container with the proxy and the CA; its own variables win."""
        if spec.network == "none":
            return spec
        env, mounts = (
            {**spec.env, **(self._proxy_variables(spec) if has_proxy else {})},
            spec.mounts,
        )
        if self._ca_bundle is not None and not spec.has_host_system:
            env = {**dict.fromkeys(CA_VARIABLES + MORE_CA_VARIABLES, CA_TARGET), **env}
            mounts = [*mounts, BindMount(source=self._ca_bundle, target=CA_TARGET)]
        return replace(spec, env=env, mounts=mounts)

    def _proxy_variables(self, spec: ContainerSpec) -> dict[str, str]:
        usable = {
            name: url
            for name, url in self.proxies.items()
            if spec.network == "host" or not _is_on_loopback(url)
        }
        own = _in_small_letters(spec.env) if usable else {}
        if not usable or own.keys() & PROXIES:
            return {}
        direct = [*own.get(NO_PROXY, "").split(","), *self._no_proxy.split(","), *_LOOPBACK]
        direct += [spec.node_name, self._subnet, *spec.names, *spec.names.values()]
        direct += [each.host for each in self.servers]
        names = list(dict.fromkeys(filter(None, map(str.strip, direct))))
        found = {**usable, NO_PROXY: "*" if "*" in names else ",".join(names)}
        return found | {name.upper(): value for name, value in found.items()}


def proxy_environment(config: Config, environ: Mapping[str, str]) -> dict[str, str]:
    """Return the variables in which the site's proxy is looked for."""
    return _in_small_letters(environ) | _in_small_letters(config.build.env)


def check_site_network(config: Config, environ: Mapping[str, str]) -> DoctorCheck:
    """Check for ``hostd doctor`` that containers can use the open servers and the proxy."""
    site = SiteNetwork(config.runtime, proxy_environment(config, environ))
    asyncio.run(site.openings())
    if any(map(_is_on_loopback, site.proxies.values())):
        return DoctorCheck(
            id="site_network",
            status="warn",
            found="the proxy is on this host's loopback",
            why="containers cannot reach it, so they get no proxy",
            fix="let the proxy listen on the host's LAN address, and name that in the variables",
        )
    if site.unresolved:
        return DoctorCheck(
            id="site_network",
            status="warn",
            found=f"{', '.join(site.unresolved)} has no IPv4 address outside the loopback",
            why="containers cannot reach it",
            fix=f"correct the name in {open_addresses.SETTING} or in the proxy variables",
        )
    servers = ", ".join(dict.fromkeys(each.host for each in site.servers))
    proxies = ", ".join({each.host for url in site.proxies.values() for each in _entries(url)})
    found = f"open servers: {servers or 'none'}; proxy: {proxies or 'none'}"
    return DoctorCheck(id="site_network", status="ok", found=found)


def _in_small_letters(environ: Mapping[str, str]) -> dict[str, str]:
    """Return the proxy variables; of two spellings the small one counts, as in most programs."""
    names = (*PROXIES, NO_PROXY)
    capital = {name: environ[name.upper()] for name in names if name.upper() in environ}
    return capital | {name: environ[name] for name in names if name in environ}


def _host_and_ports(url: str) -> tuple[str, tuple[int, ...]]:
    try:
        parts = urlsplit(url if "://" in url else f"http://{url}")
        ports = (parts.port,) if parts.port else _DEFAULT_PORTS.get(parts.scheme, (1080,))
    except ValueError:
        return "", ()
    return parts.hostname or "", ports


def _is_on_loopback(url: str) -> bool:
    host, _ = _host_and_ports(url)
    return host in _LOOPBACK or host.startswith("127.")


def _entries(url: str) -> list[OpenAddress]:
    """Return what must be open for containers to reach a proxy."""
    host, ports = _host_and_ports(url)
    try:
        network = IPv4Network(host)
    except ValueError:
        network = None
    if not host or _is_on_loopback(url) or (network and not open_addresses.is_openable(network)):
        return []
    return [OpenAddress(host, network, range(port, port + 1)) for port in ports]
