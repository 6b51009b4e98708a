"""What all work gets of the site's network: the lab's open servers, its proxy and its CA.

The proxy is the one that the daemon's environment names, or ``build.env``. The site's package
indexes are in ``rules/packages.py``, and their ports are opened here. A sandbox gets the proxy's
address without its password, and the firewall leads it to ``sandbox/proxy_relay.py``.
"""

from __future__ import annotations

import asyncio
import shlex
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import replace
from ipaddress import IPv4Network
from pathlib import Path
from urllib.parse import urlsplit
from urllib.request import proxy_bypass_environment  # type: ignore[attr-defined]  # in every Python 3

from hostd.config import Config, RuntimeConfig
from hostd.errors import ConfigError
from hostd.log import get_logger
from hostd.model import DoctorCheck
from hostd.runtime.firewall.firewall import LabAddresses, Opening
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
        self.setting = config.open_addresses
        """The text of ``runtime.open_addresses`` from which ``servers`` was read."""
        self.read_setting: Callable[[], Awaitable[str]] | None = None
        """Returns the lab's present value of that setting. None if this host has its own."""
        self.is_guest = False
        self._subnet = config.subnet
        self._ca_bundle = Path(config.ca_bundle) if config.ca_bundle else None
        if self._ca_bundle is not None and not self._ca_bundle.is_file():
            raise ConfigError(f"runtime.ca_bundle is {config.ca_bundle!r}, which is not a file")
        given = _in_small_letters(environ) if config.inherit_proxy else {}
        self.proxies = {name: given[name] for name in PROXIES if given.get(name)}
        self._no_proxy = given.get(NO_PROXY, "")
        self._proxy_entries = [each for url in self.proxies.values() for each in _entries(url)]
        self.read_hosts: Callable[[], frozenset[str]] = frozenset
        """Returns the names or addresses at which the lab's hosts reach each other."""
        self._hosts = frozenset[str]()
        self._resolved: dict[str, list[str]] = {}
        self.packages = PackageSettings()
        self.read_packages: Callable[[], PackageSettings] = PackageSettings
        """Reads the host's present settings. Blocks."""

    @property
    def _entries(self) -> list[OpenAddress]:
        return [*self.servers, *self._proxy_entries]

    def take_setting(self, text: str) -> None:
        """Replace the open servers with those of a new value of ``runtime.open_addresses``."""
        self.servers, self.setting = open_addresses.parse(text), text

    def how_to_open(self, target: str) -> str:
        """Return the advice for a user whose container was refused ``ADDRESS:PORT``."""
        if self.is_guest:
            return "the servers that an admin opens are open on the lab's own hosts only"
        if self.read_setting is None:
            return (
                f'root can open it by adding "{target}" to the setting {open_addresses.SETTING},'
                " of which this host has a value of its own"
            )
        # The command replaces the whole list, so it repeats what is open already.
        entries = shlex.quote(",".join((*self.setting.replace(",", " ").split(), target)))
        return f"an admin can open it with: hostctl cluster set {open_addresses.SETTING} {entries}"

    @property
    def unresolved(self) -> list[str]:
        """The hosts of servers and proxies that have no address that containers could reach."""
        return sorted({e.host for e in self._entries if not e.network} - self._resolved.keys())

    @property
    def ca_bundle(self) -> Path | None:
        """The file of the certificates that all work trusts, if the site has one."""
        return self._ca_bundle

    @property
    def have_hosts_changed(self) -> bool:
        """Whether the lab has other hosts than ``openings`` has last seen."""
        return self.read_hosts() != self._hosts

    @property
    def relayed_proxies(self) -> dict[str, str]:
        """The proxies that sandboxes use through the relay, by the names of their variables."""
        return {name: url for name, url in self.proxies.items() if _entries(url)}

    def is_lab_name(self, name: str) -> bool:
        """Return whether a name is of the lab, or is one that the site's proxy is not meant for."""
        names = (*_LOOPBACK, *self._hosts, *(each.host for each in self._entries))
        if name in map(str.lower, names):
            return True
        return self._no_proxy != "*" and bool(
            proxy_bypass_environment(name, {"no": self._no_proxy})
        )

    def lab_addresses(self) -> LabAddresses:
        """Return what is closed to sandboxes, as far as its names have been looked up."""
        hosts = [OpenAddress(each, None, None) for each in sorted(self._hosts)]
        closed = [
            each.network
            for each in open_addresses.openings([*self._entries, *hosts], self._resolved)
        ]
        indexes = open_addresses.openings(self._index_entries(), self._resolved)
        return LabAddresses(
            closed=tuple(dict.fromkeys(closed)),
            indexes=tuple(each for each in indexes if any(map(each.network.overlaps, closed))),
            proxies=open_addresses.openings(self._proxy_entries, self._resolved),
        )

    def _index_entries(self) -> list[OpenAddress]:
        return [entry for url in self.packages.urls for entry in _entries(url)[:1]]

    def proxy_for(self, scheme: str, host: str) -> str | None:
        """Return the proxy through which the daemon reaches a server on a container's behalf."""
        direct = ",".join((self._no_proxy, *_LOOPBACK, *(each.host for each in self.servers)))
        proxy = self.proxies.get(f"{scheme}_proxy") or self.proxies.get("all_proxy")
        if not proxy or self._no_proxy == "*" or proxy_bypass_environment(host, {"no": direct}):
            return None
        return proxy if "://" in proxy else f"http://{proxy}"

    async def openings(self) -> tuple[Opening, ...]:
        """Look the names up; one that gets no answer keeps the addresses that it had."""
        self._hosts = self.read_hosts()
        self._resolved |= await open_addresses.resolve(
            {each.host for each in self._entries if each.network is None} | self._hosts
        )
        return open_addresses.openings(self._entries, self._resolved)

    async def index_openings(self) -> tuple[Opening, ...]:
        """Return the ports of the package indexes that have private addresses."""
        entries = self._index_entries()
        self._resolved |= await open_addresses.resolve({e.host for e in entries if not e.network})
        found = open_addresses.openings(entries, self._resolved)
        return tuple(each for each in found if not each.network.is_global)

    async def refresh_packages(self) -> None:
        """Read the settings for installers again. If that fails, the last ones stay."""
        try:
            self.packages = await asyncio.to_thread(self.read_packages)
        except (OSError, ValueError) as error:
            log.warning("the site's package settings cannot be read", error=str(error))

    def equip(
        self, spec: ContainerSpec, *, has_proxy: bool = True, is_sandbox: bool = False
    ) -> ContainerSpec:
        """Return the container with the proxy and the CA; its own variables win."""
        if spec.network == "none":
            return spec
        env, mounts = (
            {**spec.env, **(self._proxy_variables(spec, is_sandbox) if has_proxy else {})},
            spec.mounts,
        )
        if self._ca_bundle is not None and not spec.has_host_system:
            env = {**dict.fromkeys(CA_VARIABLES + MORE_CA_VARIABLES, CA_TARGET), **env}
            mounts = [*mounts, BindMount(source=self._ca_bundle, target=CA_TARGET)]
        return replace(spec, env=env, mounts=mounts)

    def _proxy_variables(self, spec: ContainerSpec, is_sandbox: bool) -> dict[str, str]:
        usable = {
            name: url
            for name, url in self.proxies.items()
            if spec.network == "host" or not _is_on_loopback(url)
        }
        if is_sandbox:  # The relay speaks plain HTTP, whatever the proxy behind it speaks.
            usable = {
                name: "http://{}:{}".format(*proxy_address(url))
                for name, url in self.relayed_proxies.items()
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


def proxy_address(url: str) -> tuple[str, int]:
    """Return the host and the port of one of ``SiteNetwork.relayed_proxies``."""
    host, ports = _host_and_ports(url)
    return host, ports[0]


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
