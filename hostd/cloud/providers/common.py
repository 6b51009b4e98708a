"""What the providers of EC2 and GCE do alike: names, tags, and the frame of a check."""

from __future__ import annotations

import difflib
import functools
import hashlib
import re
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterable
from datetime import datetime
from typing import Any

from hostd import __version__
from hostd.cloud.providers.provider import CloudError
from hostd.model.cloud import Finding, Pool

CLUSTER_TAG, LAUNCH_TAG, POOL_TAG = "hostd-cluster", "hostd-launch", "hostd-pool"
CONSOLE_CHARACTERS = 16_384
IMAGE_WAIT_S = 2_700.0
IMAGE_LOOK_S = 5.0


def label(text: str) -> str:
    """The text in the characters that both clouds take in names."""
    return re.sub(r"[^a-z0-9]+", "-", text.lower()).strip("-")


def _hashed(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:8]


def firewall_name(cluster: str, pool: Pool) -> str:
    """Of the security group or network tag that hostd makes for a pool."""
    return f"hostd-{label(pool.name)[:30]}-{_hashed(f'{cluster} {pool.name}')}"


def baked_name(pool: Pool, *, has_gpus: bool, architecture: str) -> str:
    """Of the image that has this version of hostd on top of what such a machine would boot."""
    base = _hashed(pool.image) if pool.image else "gpu" if has_gpus else "cpu"
    return label(f"hostd-{__version__}-{base}-{architecture}")


def microseconds(moment: datetime) -> int:
    """Since the Unix epoch."""
    return round(moment.timestamp() * 1e6)


def did_you_mean(wrong: str, known: Iterable[str]) -> str:
    """A hint that names the nearest of the known names, or some of them."""
    names = sorted(known)
    if near := difflib.get_close_matches(wrong, names):
        return f"did you mean {' or '.join(near)}?"
    return f"there are {', '.join(names[:8])}{', …' if len(names) > 8 else ''}"


def check_zones(pool: Pool, known: Iterable[str]) -> list[str]:
    """The pool's zones, out of those that its region has."""
    zones = sorted(known)
    for zone in pool.zones:
        if zone not in zones:
            raise CloudError(
                "setup", f"{pool.region} has no zone {zone}", hint=f"it has {', '.join(zones)}"
            )
    return list(pool.zones) or zones


def check_disk(pool: Pool, image: str, image_gib: int) -> None:
    """Refuse a disk that the image does not fit on."""
    if image_gib > pool.disk_gib:
        raise CloudError(
            "setup",
            f"image {image} needs a disk of {image_gib} GiB, and the pool's has {pool.disk_gib}",
            hint=f"give --disk {image_gib} or more",
        )


def guarded[**P, T](call: Callable[P, Awaitable[T]]) -> Callable[P, Coroutine[Any, Any, T]]:
    """An answer of the wrong form, such as a proxy's page, counts as no answer."""

    @functools.wraps(call)
    async def guard(*args: P.args, **kwargs: P.kwargs) -> T:
        try:
            return await call(*args, **kwargs)
        except (LookupError, TypeError, ValueError, AttributeError) as error:
            text = f"the cloud's answer is not understood ({type(error).__name__}: {error})"
            raise CloudError("unknown", text, hint="is a proxy or portal in between?") from error

    return guard


async def findings_of(subject: str, found: AsyncIterator[Finding]) -> list[Finding]:
    """What one part of a check finds; a refusal that ends it is its last finding."""
    findings: list[Finding] = []

    @guarded
    async def collect() -> None:
        async for finding in found:
            findings.append(finding)  # noqa: PERF401  (those before a refusal are kept)

    try:
        await collect()
    except CloudError as error:
        findings.append(failed(subject, error.text, error.hint or ""))
    return findings


def passed(subject: str, text: str) -> Finding:
    """A finding that needs nothing done."""
    return Finding(subject=subject, level="ok", text=text)


def warned(subject: str, text: str, hint: str = "") -> Finding:
    """A finding that launches can go on with."""
    return Finding(subject=subject, level="warning", text=text, hint=hint)


def failed(subject: str, text: str, hint: str = "") -> Finding:
    """A finding that would stop a launch, or let it cost more than it says."""
    return Finding(subject=subject, level="error", text=text, hint=hint)


def quota_finding(name: str, limit: float, needs: dict[str, int], pool: Pool, hint: str) -> Finding:
    """Whether a quota lets the pool launch; ``needs`` is what one instance takes, by its type."""
    text = f"quota {name} is {limit:g}"
    if blocked := [kind for kind, need in needs.items() if need > limit]:
        text += f", and one {blocked[0]} needs {needs[blocked[0]]}"
        return (failed if len(blocked) == len(needs) else warned)("quota", text, hint)
    if (room := int(limit // min(needs.values()))) < pool.max:
        return warned("quota", f"{text}: enough for {room} of the pool's {pool.max}", hint)
    return passed("quota", text)
