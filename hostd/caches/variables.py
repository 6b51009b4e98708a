"""The variables that lead a container's libraries to the caches; its owner's choices win. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final
from urllib.parse import urlsplit

from hostd.caches.scopes import COMPILED_TARGET
from hostd.config import parse_boolean
from hostd.runtime.network.site_network import NO_PROXY, PROXIES
from hostd.runtime.spec import ContainerSpec

MODELS_SWITCH, COMPILED_SWITCH = "HOSTD_CACHE_MODELS", "HOSTD_CACHE_COMPILED"
ENDPOINT, OUR_ENDPOINT = "HF_ENDPOINT", "HOSTD_HF_ENDPOINT"
"""The second one repeats a value that hostd has set, which tells it from a user's own."""
COMPILED: Final = {
    "TRITON_CACHE_DIR": f"{COMPILED_TARGET}/triton",
    "TORCHINDUCTOR_CACHE_DIR": f"{COMPILED_TARGET}/inductor",
}


def without_inherited(env: Mapping[str, str]) -> dict[str, str]:
    """Leave out what hostd gave to another container, from which ``sbatch`` has passed it on."""
    ours = {**COMPILED, ENDPOINT: env.get(OUR_ENDPOINT), OUR_ENDPOINT: env.get(OUR_ENDPOINT)}
    return {name: value for name, value in env.items() if ours.get(name) != value}


def wants_mirror(env: Mapping[str, str], site_proxies: Mapping[str, str]) -> bool:
    """Return whether a container has no way of its own to the hub. The site's proxy is none."""
    proxies = {env.get(spelling, "") for name in PROXIES for spelling in (name, name.upper())}
    has_own_proxy = bool(proxies - {"", *site_proxies.values()})
    return bool(_is_on(env, MODELS_SWITCH)) and ENDPOINT not in env and not has_own_proxy


def mirror_variables(env: Mapping[str, str], url: str) -> dict[str, str]:
    """Return the variables that lead to the mirror, also past a proxy that a script sets later."""
    direct = env.get(NO_PROXY, env.get(NO_PROXY.upper(), ""))
    if direct != "*":
        direct = ",".join(dict.fromkeys(filter(None, (*direct.split(","), urlsplit(url).hostname))))
    return {ENDPOINT: url, OUR_ENDPOINT: url, NO_PROXY: direct, NO_PROXY.upper(): direct}


def wants_compiled(spec: ContainerSpec) -> bool:
    """Return whether a container has no place of its own for compiled kernels."""
    has_variable = not spec.env.keys().isdisjoint((*COMPILED, "TRITON_HOME"))
    has_mount = any("/.triton" in e.target or "/torchinductor" in e.target for e in spec.mounts)
    return bool(_is_on(spec.env, COMPILED_SWITCH)) and not has_variable and not has_mount


def notices(env: Mapping[str, str]) -> list[str]:
    """Return what the owner must be told about switches that have no boolean value."""
    return [
        f"{name} is {env[name]!r:.40}, expected 0 or 1; that cache is turned off"
        for name in (MODELS_SWITCH, COMPILED_SWITCH)
        if _is_on(env, name) is None
    ]


def _is_on(env: Mapping[str, str], name: str) -> bool | None:
    return parse_boolean(env.get(name) or "1")
