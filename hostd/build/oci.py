"""Records of OCI images (image-spec 1.1) and of Docker's older ones, and how ours become theirs."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from typing import Any

import msgspec

from hostd.errors import InvalidError
from hostd.model import Healthcheck, ImageConfig
from hostd.model.architectures import oci_name
from hostd.shared.limits import IMAGE_LAYERS_MAX

OCI_INDEX = "application/vnd.oci.image.index.v1+json"
OCI_MANIFEST = "application/vnd.oci.image.manifest.v1+json"
OCI_CONFIG = "application/vnd.oci.image.config.v1+json"
OCI_LAYER = "application/vnd.oci.image.layer.v1.tar"
DOCKER_INDEX = "application/vnd.docker.distribution.manifest.list.v2+json"
DOCKER_MANIFEST = "application/vnd.docker.distribution.manifest.v2+json"
ACCEPTED = ", ".join([OCI_INDEX, OCI_MANIFEST, DOCKER_INDEX, DOCKER_MANIFEST])
MANIFEST_BYTES_MAX = 8 << 20
"""Of manifests and configurations; registries allow 4 MiB."""

_PORTS = re.compile(r"(\d{1,5})(?:-(\d{1,5}))?(?:/(\w+))?")
_PLAIN_VARIANTS = ("", "v1", "v8")
"""The variants of amd64 and arm64 that every such processor runs."""


class Platform(msgspec.Struct, frozen=True):
    """What an image of an index runs on."""

    os: str = ""
    architecture: str = ""
    variant: str = ""


class Descriptor(msgspec.Struct, frozen=True, rename="camel", omit_defaults=True):
    """Something that a registry or a layout holds under its digest."""

    media_type: str = ""
    digest: str = ""
    size: int = 0
    platform: Platform | None = None
    annotations: dict[str, str] = {}


class Manifest(msgspec.Struct, frozen=True, rename="camel", omit_defaults=True):
    """An image's manifest, or an index of several."""

    schema_version: int = 1
    media_type: str = ""
    config: Descriptor | None = None
    layers: tuple[Descriptor, ...] = ()
    manifests: tuple[Descriptor, ...] = ()


class _Health(msgspec.Struct, frozen=True, rename="pascal", omit_defaults=True):
    test: tuple[str, ...] | None = None
    interval: int = 0
    timeout: int = 0
    start_period: int = 0
    start_interval: int = 0
    retries: int = 0


class _Container(msgspec.Struct, frozen=True, rename="pascal", omit_defaults=True):
    """The part that our configuration is; null is what Go writes for an empty list."""

    user: str | None = None
    exposed_ports: dict[str, Any] | None = None
    env: tuple[str, ...] | None = None
    entrypoint: tuple[str, ...] | None = None
    cmd: tuple[str, ...] | None = None
    volumes: dict[str, Any] | None = None
    working_dir: str | None = None
    labels: dict[str, str] | None = None
    stop_signal: str | None = None
    healthcheck: _Health | None = None
    on_build: tuple[str, ...] | None = None
    shell: tuple[str, ...] | None = None


class _RootFS(msgspec.Struct, frozen=True):
    type: str = "layers"
    diff_ids: tuple[str, ...] = ()


class _History(msgspec.Struct, frozen=True, omit_defaults=True):
    created: str | None = None
    created_by: str | None = None
    empty_layer: bool = False


class Config(msgspec.Struct, frozen=True, omit_defaults=True):
    """The configuration of an image as it lies in a registry."""

    created: str | None = None
    architecture: str = ""
    os: str = ""
    variant: str = ""
    config: _Container | None = None
    rootfs: _RootFS = _RootFS()
    history: tuple[_History, ...] | None = None


def decode_manifest(data: bytes) -> Manifest:
    """Read a manifest or an index.

    Raises:
        InvalidError: it is neither, or one of 2015.
    """
    manifest = _decode(data, Manifest, "manifest")
    if manifest.schema_version != 2 or not (manifest.config or manifest.manifests):
        raise InvalidError("the image's manifest is of a kind that is no longer in use")
    if len(manifest.layers) > IMAGE_LAYERS_MAX:
        raise InvalidError(
            f"the image has {len(manifest.layers)} layers, at most {IMAGE_LAYERS_MAX}"
        )
    return manifest


def decode_config(data: bytes) -> Config:
    """Read a configuration.

    Raises:
        InvalidError: it is none.
    """
    return _decode(data, Config, "configuration")


def _decode[T](data: bytes, kind: type[T], what: str) -> T:
    try:
        return msgspec.json.decode(data, type=kind)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise InvalidError(f"the image's {what} cannot be read: {error}") from error


def platform_warning(found: Config, architecture: str) -> str:
    """What to say of an image for other machines, or nothing. Its files may still be of use."""
    own = f"linux/{oci_name(architecture)}"
    theirs = f"{found.os or 'linux'}/{found.architecture or oci_name(architecture)}"
    return "" if theirs == own else f"it is made for {theirs}; its programs may not run on {own}"


def choose(manifests: Sequence[Descriptor], architecture: str) -> Descriptor:
    """The image of an index that runs on machines of this architecture.

    Raises:
        InvalidError: there is none.
    """
    own = oci_name(architecture)
    images = [each for each in manifests if each.media_type not in (OCI_INDEX, DOCKER_INDEX)]
    fitting = [
        (at.variant not in _PLAIN_VARIANTS, at.variant, number)
        for number, each in enumerate(images)
        if (at := each.platform) is not None and at.os == "linux" and at.architecture == own
    ]
    if fitting:  # A variant such as amd64/v4 needs instructions that some hosts lack.
        return images[min(fitting)[2]]
    if len(images) == 1 and images[0].platform is None:
        return images[0]
    known = {f"{at.os}/{at.architecture}" for each in manifests if (at := each.platform)}
    raise InvalidError(
        f"the image has nothing for linux/{own}", hint=f"it has {', '.join(sorted(known))}"
    )


def from_oci(found: Config) -> ImageConfig:
    """Our configuration of an image that came from elsewhere."""
    config = found.config or _Container()
    env = dict(text.partition("=")[::2] for text in config.env or () if "\0" not in text)
    return ImageConfig(
        env={name: value for name, value in env.items() if name},
        workdir=config.working_dir or "/",
        user=config.user or "",
        entrypoint=config.entrypoint or (),
        cmd=config.cmd or (),
        shell=config.shell or ImageConfig().shell,
        labels=config.labels or {},
        exposed=tuple(sorted(config.exposed_ports or ())),
        volumes=tuple(sorted(config.volumes or ())),
        stop_signal=config.stop_signal or "",
        healthcheck=_health_from(config.healthcheck),
        onbuild=config.on_build or (),
    )


def _health_from(found: _Health | None) -> Healthcheck | None:
    if found is None:
        return None
    return Healthcheck(
        test=found.test or (),
        interval_ns=found.interval,
        timeout_ns=found.timeout,
        start_period_ns=found.start_period,
        start_interval_ns=found.start_interval,
        retries=found.retries,
    )


def history_of(found: Config) -> tuple[str, ...]:
    """The instructions that made it, as far as they are known."""
    return tuple(each.created_by or "" for each in found.history or ())


def to_oci(
    config: ImageConfig,
    *,
    diff_ids: Sequence[str],
    history: Sequence[str],
    created: str,
    architecture: str,
) -> bytes:
    """The configuration of one of our images as others read it; the same each time.

    Args:
        diff_ids: of the layers, the lowest first.
        history: instructions; the last ones count as those that made the layers.
        created: RFC 3339.
    """
    health = config.healthcheck
    container = _Container(
        user=config.user or None,
        exposed_ports=_set(port for text in config.exposed for port in _ports(text)),
        env=tuple(f"{name}={value}" for name, value in config.env.items()) or None,
        entrypoint=config.entrypoint or None,
        cmd=config.cmd or None,
        volumes=_set(config.volumes),
        working_dir=config.workdir,
        labels=config.labels or None,
        stop_signal=config.stop_signal or None,
        healthcheck=None
        if health is None
        else _Health(
            test=health.test,
            interval=health.interval_ns,
            timeout=health.timeout_ns,
            start_period=health.start_period_ns,
            start_interval=health.start_interval_ns,
            retries=health.retries,
        ),
        on_build=config.onbuild or None,
        shell=None if config.shell == ImageConfig().shell else config.shell,
    )
    texts = [*history, *["hostd"] * (len(diff_ids) - len(history))]
    empty = len(texts) - len(diff_ids)
    entries = tuple(
        _History(created=created, created_by=text, empty_layer=number < empty)
        for number, text in enumerate(texts)
    )
    document = Config(
        created=created,
        architecture=oci_name(architecture),
        os="linux",
        config=container,
        rootfs=_RootFS("layers", tuple(diff_ids)),
        history=entries,
    )
    # ``rootfs.type`` is a default here and required there.
    builtins: dict[str, Any] = msgspec.to_builtins(document)
    builtins["rootfs"] = {"type": "layers", "diff_ids": list(diff_ids)}
    return msgspec.json.encode(builtins, order="deterministic")


def _ports(text: str) -> list[str]:
    """``80`` or ``80-82/UDP`` as engines want it: each port by itself, with its protocol."""
    found = _PORTS.fullmatch(text)
    if found is None:
        return [text]
    first, last, protocol = found.groups()
    numbers = range(int(first), int(last or first) + 1)
    return [f"{number}/{(protocol or 'tcp').lower()}" for number in numbers]


def _set(names: Iterable[str]) -> dict[str, Any] | None:
    return {name: {} for name in names} or None
