"""Configuration of a host: flag > environment (``HOSTD_…``) > ``/etc/hostd/hostd.toml`` > default.

The lab's settings (``control/settings/``) come between the file and the defaults.

No file is needed. ``control/settings/descriptions.py`` describes each setting. Its variable is
``HOSTD_`` and the dotted name in upper case with ``_``; its flag is ``--`` and the name with ``-``.

A setting whose name has a unit (``_s``, ``_hours``, ``_days``, ``_bytes``, ``_mib``) also takes a
text with units, such as "1h30m" or "16G".

Unknown keys are errors that name the nearest known one.
"""

from __future__ import annotations

import dataclasses
import difflib
import ipaddress
import operator
import re
import tomllib
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple, get_type_hints

from hostd.errors import ConfigError, InvalidError
from hostd.runner.text_decoding import decode
from hostd.shared import units

DEFAULT_PATH = Path("/etc/hostd/hostd.toml")
PORT_MAX = 65_535


@dataclass(frozen=True, slots=True, kw_only=True)
class APIConfig:
    """Section ``api``."""

    listen: str = "127.0.0.1:7900"
    certificate: str = ""
    key: str = ""
    callback_networks: str = ""
    oidc_issuer: str = ""
    leaderless_s: int = 86_400
    advertise: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class PeerConfig:
    """Section ``peer``."""

    listen: str = "0.0.0.0:7901"
    advertise: str = ""
    replicas: int = 2
    capacity_bytes: int = -1
    bucket: str = ""
    bucket_endpoint: str = ""
    bucket_counts: bool = False
    bucket_owns: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreConfig:
    """Section ``store``."""

    engine: str = "embedded"
    directory: str = ""
    endpoints: str = ""
    ca_bundle: str = ""
    certificate: str = ""
    key: str = ""
    user: str = ""
    password_file: str = ""
    prefix: str = "/hostd"
    compacts: bool = True

    @property
    def urls(self) -> list[str]:
        """The endpoints, each once."""
        urls = self.endpoints.replace(",", " ").split()
        return list(dict.fromkeys(url.removesuffix("/") for url in urls))


@dataclass(frozen=True, slots=True, kw_only=True)
class FSConfig:
    """Section ``fs``."""

    mode: str = "auto"
    fuse_bypass: bool = True
    fetch_timeout_s: float = 20.0
    cas_bytes_max: int = 0
    directories: str = ""
    source_dir: str = ""

    def directory_list(self) -> list[Path]:
        """Return the directories that the store has besides the data directory."""
        return [Path(each.strip()) for each in self.directories.split(",") if each.strip()]


@dataclass(frozen=True, slots=True, kw_only=True)
class RuntimeConfig:
    """Section ``runtime``."""

    oci: str = "auto"
    subnet: str = "10.117.0.0/16"
    memory_default_mib: int = 0
    pids_max: int = 0
    disk_reserve_mib: int = 0
    gpu_ignored_programs: str = ""
    gpu_pause_s: int = 120
    desktop_cpu: int = 0
    desktop_memory_mib: int = 0
    log_bytes_max: int = 100 * 2**20
    stop_grace_s: float = 10.0
    outlive_s: int = 1_800
    patience_min_s: float = 60.0
    patience_max_s: float = 1_800.0
    host_directories: str = ""
    templates: bool = True
    template_idle_s: float = 600.0
    host_network: bool = False
    rdma_devices: str = ""
    open_addresses: str = ""
    inherit_proxy: bool = True
    inherit_site: bool = True
    ca_bundle: str = ""
    host_is_router: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class BuildConfig:
    """Section ``build``."""

    inherit_site: bool = True
    env: Mapping[str, str] = field(default_factory=dict)
    ca_bundle: str = ""
    mirror: str = ""
    registry: str = ""
    registries: Mapping[str, str] = field(default_factory=dict)
    parallel: int = 2


@dataclass(frozen=True, slots=True, kw_only=True)
class CacheConfig:
    """Section ``cache``."""

    models: bool = True
    hub_url: str = ""
    models_bytes_max: int = 0
    keep_free_bytes: int = 0
    compiled: bool = True
    compiled_bytes_max: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class LimitsConfig:
    """Section ``limits``."""

    containers_max: int = 500
    sandboxes_max: int = 100
    build_steps_max: int = 8
    shells_max: int = 64
    preempt_after_s: int = 600
    spare_after_s: int = 7_200
    data_wait_s: int = 600
    read_wait_s: int = 600
    gpu_idle_s: int = 1_800
    gpu_reclaim_s: int = 0
    job_stall_s: int = 300
    job_hours_max: float = 0.0
    jobs_per_user_max: int = 100_000
    job_days: int = 0
    results_days: int = 0
    image_days: int = 30


@dataclass(frozen=True, slots=True, kw_only=True)
class WebConfig:
    """Section ``web``: what users' programs serve, apart from the API's own port."""

    listen: str = "127.0.0.1:7902"
    domain: str = ""
    redirect_after_s: float = 150.0
    custom_domains: str = ""
    acme_directory: str = ""
    acme_listen: str = "0.0.0.0:80"
    acme_ca_bundle: str = ""

    def allows(self, domain: str) -> bool:
        """Whether the administrator lets apps answer at this name."""
        zones = self.custom_domains.replace(",", " ").split()
        return any(f".{domain}".endswith(f".{zone}") for zone in zones)


@dataclass(frozen=True, slots=True, kw_only=True)
class MailConfig:
    """Section ``mail``."""

    server: str = ""
    sender: str = ""
    security: str = "starttls"
    user: str = ""
    password_file: str = ""
    ca_bundle: str = ""
    password: str = field(default="", repr=False)
    """Only the lab's settings have it, because others may read a host's file and flags."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SlurmConfig:
    """Section ``slurm``. ``control/work/slurm_site.py`` reads its texts."""

    partitions: Mapping[str, str] = field(default_factory=dict)
    qos: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True, kw_only=True)
class CloudConfig:
    """Section ``cloud``."""

    bundle_dir: str = ""
    metadata_url: str = "http://169.254.169.254"


@dataclass(slots=True, kw_only=True)
class Config:
    """All settings of one daemon, validated.

    ``SettingsFollower`` replaces a section when the lab's settings change. A part that keeps the
    ``Config``, and not a section or a value, always reads the current value.
    """

    data_dir: Path = Path("/var/lib/hostd")
    run_dir: Path = Path("/run/hostd")
    log_level: str = "info"
    api: APIConfig = field(default_factory=APIConfig)
    peer: PeerConfig = field(default_factory=PeerConfig)
    store: StoreConfig = field(default_factory=StoreConfig)
    fs: FSConfig = field(default_factory=FSConfig)
    runtime: RuntimeConfig = field(default_factory=RuntimeConfig)
    build: BuildConfig = field(default_factory=BuildConfig)
    cache: CacheConfig = field(default_factory=CacheConfig)
    limits: LimitsConfig = field(default_factory=LimitsConfig)
    web: WebConfig = field(default_factory=WebConfig)
    mail: MailConfig = field(default_factory=MailConfig)
    slurm: SlurmConfig = field(default_factory=SlurmConfig)
    cloud: CloudConfig = field(default_factory=CloudConfig)
    sources: Mapping[str, str] = field(default_factory=dict, compare=False)
    """The file, variable or command line that gave each of this host's own settings."""

    @property
    def socket(self) -> Path:
        """The unix socket of the API."""
        return self.run_dir / "hostd.sock"

    @property
    def web_socket(self) -> Path:
        """Where other hosts bring web requests."""
        return self.run_dir / "web.sock"

    @property
    def container_socket(self) -> Path:
        """The same API for containers, which see its directory: they must say who they are."""
        return self.run_dir / "api" / "hostd.sock"


SECTIONS: Mapping[str, type] = {
    "api": APIConfig,
    "peer": PeerConfig,
    "store": StoreConfig,
    "fs": FSConfig,
    "runtime": RuntimeConfig,
    "build": BuildConfig,
    "cache": CacheConfig,
    "limits": LimitsConfig,
    "web": WebConfig,
    "mail": MailConfig,
    "slurm": SlurmConfig,
    "cloud": CloudConfig,
}


def known_keys() -> list[str]:
    """Every setting by its dotted name, sections expanded: ``data_dir``, ``fs.mode``, …"""
    keys = [f.name for f in dataclasses.fields(Config) if f.name not in SECTIONS]
    for section, cls in SECTIONS.items():
        keys += [f"{section}.{f.name}" for f in dataclasses.fields(cls)]
    return [key for key in keys if key not in ("sources", "mail.password")]


def load(
    *,
    flags: Mapping[str, Any] | None = None,
    environ: Mapping[str, str],
    path: Path | None = None,
) -> Config:
    """Read and validate the configuration.

    Args:
        flags: dotted name to value, as given on the command line; None values count as not given.
        environ: usually ``os.environ``.
        path: a file that must exist; None: the default file if it is there.

    Raises:
        ConfigError: an unknown key, a wrong type or a value out of range; it names the source.
    """
    values: dict[str, tuple[Any, str]] = {}
    for key, value in _from_file(path).items():
        values[key] = (value, str(path or DEFAULT_PATH))
    for key, value in _from_environment(environ).items():
        values[key] = (value, f"environment variable {_variable(key)}")
    for key, value in (flags or {}).items():
        if value is not None:
            values[key] = (value, "command line")
    return _build(values)


def _variable(key: str) -> str:
    return "HOSTD_" + key.replace(".", "_").upper()


def _from_file(path: Path | None) -> dict[str, Any]:
    if path is None and not DEFAULT_PATH.exists():
        return {}
    chosen = path or DEFAULT_PATH
    try:
        document = tomllib.loads(decode(chosen.read_bytes(), str(chosen)))
    except InvalidError as error:
        raise ConfigError(error.text, hint=error.hint) from error
    except OSError as error:
        raise ConfigError(f"{chosen} cannot be read: {error.strerror}") from error
    except tomllib.TOMLDecodeError as error:
        raise ConfigError(f"{chosen} is not TOML: {error}") from error
    flat: dict[str, Any] = {}
    for key, value in document.items():
        if key in SECTIONS and isinstance(value, dict):
            flat.update({f"{key}.{inner}": item for inner, item in value.items()})
        else:
            flat[key] = value
    return flat


# Variables of the same prefix that belong to the client, to install.sh and to tests.
_FOREIGN = frozenset(
    f"HOSTD_{name}"
    for name in (
        *("URL", "TOKEN", "TOKEN_FILE", "SOCKET", "CONTEXT", "CONFIG", "NAMESPACE", "LINK_GRACE"),
        *("LOCAL", "DEBUG", "VERSION", "BASE_URL", "BUNDLE", "SKIP_START", "SKIP_DOCTOR"),
    )
)


def _from_environment(environ: Mapping[str, str]) -> dict[str, Any]:
    by_variable = {_variable(key): key for key in known_keys()}
    found: dict[str, Any] = {}
    for variable, text in environ.items():
        if not variable.startswith("HOSTD_") or variable in _FOREIGN:
            continue
        if variable.startswith(("HOSTD_TEST_", "HOSTD_FAILPOINT")):
            continue
        if variable not in by_variable:
            raise ConfigError(
                f"environment variable {variable} is not a setting",
                hint=_nearest(variable, by_variable),
            )
        found[by_variable[variable]] = text
    return found


def _nearest(name: str, known: Any) -> str:
    close = difflib.get_close_matches(name, list(known), n=1, cutoff=0.4)
    return f"did you mean {close[0]}?" if close else f"known: {', '.join(sorted(known))}"


def _build(values: Mapping[str, tuple[Any, str]]) -> Config:
    known = known_keys()
    for key, (_, source) in values.items():
        if key not in known:
            raise ConfigError(f"{source}: {key} is not a setting", hint=_nearest(key, known))
    config = _changed(Config(sources={key: source for key, (_, source) in values.items()}), values)
    _check_own_directories(config)
    return config


def with_values(config: Config, values: Mapping[str, str], *, source: str) -> Config:
    """Return a copy with other values for known keys. It raises ConfigError as ``load`` does."""
    return _changed(config, {key: (text, source) for key, text in values.items()})


def _changed(config: Config, values: Mapping[str, tuple[Any, str]]) -> Config:
    per_section: dict[str, dict[str, Any]] = {name: {} for name in SECTIONS}
    top: dict[str, Any] = {}
    for key, (value, source) in values.items():
        section, _, name = key.rpartition(".")
        cls = SECTIONS[section] if section else Config
        converted = _convert(key, value, get_type_hints(cls)[name], source)
        (per_section[section] if section else top)[name] = converted
    for section, changes in per_section.items():
        top[section] = dataclasses.replace(getattr(config, section), **changes)
    config = dataclasses.replace(config, **top)
    _check(config)
    return config


class Unit(NamedTuple):
    """The unit of a setting that is a duration or a size."""

    parse: Callable[[str, int], float | None]
    length: int
    """In seconds or bytes."""
    expected: str


_TIME = f"a number, or a time such as {units.DURATION_EXAMPLES}"
_SIZE = f"a number, or a size such as {units.SIZE_EXAMPLES}"
_UNITS = {
    "s": Unit(units.parse_duration, units.SECOND, _TIME),
    "hours": Unit(units.parse_duration, units.HOUR, _TIME),
    "days": Unit(units.parse_duration, units.DAY, _TIME),
    "bytes": Unit(units.parse_size, units.BYTE, _SIZE),
    "mib": Unit(units.parse_size, units.MIB, _SIZE),
}


def unit_of(key: str) -> Unit | None:
    """Return the unit that ends the name of a setting, before any ``_max``; None if it has none."""
    return _UNITS.get(key.removesuffix("_max").rpartition("_")[2])


def parse_boolean(text: str) -> bool | None:
    """Return what a text such as ``true``, ``0`` or ``off`` means; None if it is no such word."""
    words = {"true": True, "1": True, "yes": True, "on": True}
    return (words | dict.fromkeys(("false", "0", "no", "off"), False)).get(text.lower())


def _convert(key: str, value: Any, wanted: Any, source: str) -> Any:
    expected = "a table" if wanted == Mapping[str, str] else wanted.__name__
    problem = ConfigError(f"{source}: {key} is {value!r:.200}, expected {expected}")
    if wanted is Path and isinstance(value, str | Path):
        return Path(value)
    if wanted is bool:
        if (is_on := parse_boolean(str(value))) is None:
            raise problem
        return is_on
    if wanted in (int, float) and not isinstance(value, bool):
        try:
            return wanted(value)
        except TypeError, ValueError:
            if not isinstance(value, str) or (unit := unit_of(key)) is None:
                raise problem from None
        amount = unit.parse(value, unit.length)
        if amount is None:
            raise ConfigError(f"{source}: {key} is {value!r}, expected {unit.expected}")
        return units.round_up(amount) if wanted is int else amount
    if key == "fs.directories" and isinstance(value, list):
        value = ",".join(map(str, value))
    if wanted is str and isinstance(value, str):
        return value
    if wanted == Mapping[str, str]:
        return _convert_table(value, problem)
    raise problem


def _convert_table(value: Any, problem: ConfigError) -> dict[str, str]:
    if isinstance(value, str):
        try:
            value = tomllib.loads(f"x = {value}")["x"]
        except ValueError, RecursionError:  # A huge number, or thousands of nested brackets.
            raise problem from None
    if not isinstance(value, dict) or not all(isinstance(item, str) for item in value.values()):
        raise problem
    return dict(value)


_DIRECTORY_OPTIONS_MAX = 2_600
CHOICES: Mapping[str, tuple[str, ...]] = {
    "store.engine": ("embedded", "etcd"),
    "fs.mode": ("erofs", "tmpfs", "fuse", "auto"),
    "log_level": ("debug", "info", "warning", "error"),
    "mail.security": ("starttls", "tls", "none"),
}
_RANGES: Mapping[str, tuple[float, float]] = {
    "fs.fetch_timeout_s": (0.001, 60),
    "runtime.stop_grace_s": (0, 86_400),
    "runtime.gpu_pause_s": (0, 86_400),
    "runtime.desktop_cpu": (0, 1 << 16),
    "runtime.desktop_memory_mib": (0, 1 << 30),
    "runtime.disk_reserve_mib": (0, 1 << 30),
    "runtime.pids_max": (0, 1 << 22),
    "runtime.template_idle_s": (0, 30 * 86_400),
    "runtime.outlive_s": (0, 7 * 86_400),
    "runtime.patience_min_s": (5, 7 * 86_400),
    "runtime.patience_max_s": (5, 7 * 86_400),
    "build.parallel": (1, 64),
    "cache.models_bytes_max": (0, 1 << 60),
    "cache.keep_free_bytes": (0, 1 << 60),
    "cache.compiled_bytes_max": (0, 1 << 60),
    "limits.containers_max": (1, 10_000),
    "limits.sandboxes_max": (0, 10_000),
    "limits.build_steps_max": (0, 1_000),
    "limits.shells_max": (0, 10_000),
    "limits.preempt_after_s": (0, 365 * 86_400),
    "limits.spare_after_s": (0, 365 * 86_400),
    "limits.data_wait_s": (0, 86_400),
    "limits.read_wait_s": (10, 86_400),
    "limits.gpu_idle_s": (1, 365 * 86_400),
    "limits.gpu_reclaim_s": (0, 365 * 86_400),
    "limits.job_stall_s": (1, 365 * 86_400),
    "limits.job_hours_max": (0, 876_000),
    "limits.jobs_per_user_max": (1, 1_000_000),
    "limits.job_days": (0, 3_650),
    "limits.results_days": (0, 3_650),
    "limits.image_days": (0, 3_650),
    "api.leaderless_s": (0, 365 * 86_400),
    "web.redirect_after_s": (0, 86_400),
    "peer.replicas": (1, 10),
    "peer.capacity_bytes": (-1, 1 << 60),
}
_RUN_DIR_LENGTH_MAX = 60
"""A socket's name has 108 bytes (unix(7)), and ours lie some directories below."""


def _check_cache(cache: CacheConfig) -> None:
    if not re.fullmatch(r"(https?://[^\s?#@/]+(/[^\s?#]*)?)?", cache.hub_url):
        raise ConfigError("cache.hub_url must be an http:// or https:// URL without a password")


def _check_store_directories(config: Config) -> None:
    paths = config.fs.directory_list()
    for path in paths:
        if not path.is_absolute() or ".." in path.parts or not str(path).isprintable():
            raise ConfigError(
                f"fs.directories has {str(path)!r}, expected absolute paths, separated by commas"
            )
        if paths.count(path) > 1:
            raise ConfigError(f"fs.directories has {path} twice")
        for own in (config.data_dir, config.run_dir):
            if path.is_relative_to(own):
                raise ConfigError(
                    f"fs.directories has {path}, which is part of hostd's own {own}",
                    hint="name only further disks: the store always uses the data directory",
                )
    # Each is two layers of every container's root, and mount(2) takes 4,096 bytes of options.
    if sum(2 * len(bytes(each)) + 41 for each in paths) > _DIRECTORY_OPTIONS_MAX:
        raise ConfigError(
            "fs.directories has too many or too long paths for the kernel's mount options",
            hint="40 paths like /mnt/disk1 fit; or join the disks with LVM",
        )


def _check_api(api: APIConfig) -> None:
    if not re.fullmatch(r"[A-Za-z0-9.-]*|\[[0-9a-fA-F:]+\]", api.advertise):
        raise ConfigError(
            f"api.advertise is {api.advertise!r}, expected a name or an address without a port"
        )
    if not re.fullmatch(r"(https://[^\s?#]+)?", api.oidc_issuer):
        raise ConfigError(f"api.oidc_issuer is {api.oidc_issuer!r}, expected an https:// URL")
    for network in api.callback_networks.replace(",", " ").split():
        try:
            ipaddress.IPv4Network(network)
        except ValueError:
            raise ConfigError(
                f"api.callback_networks has {network!r}, expected networks such as 10.1.0.0/16"
            ) from None


def _check_patience(runtime: RuntimeConfig) -> None:
    if runtime.patience_max_s < runtime.patience_min_s:
        raise ConfigError(
            f"runtime.patience_max_s is {runtime.patience_max_s:g}, expected at least"
            f" runtime.patience_min_s, which is {runtime.patience_min_s:g}"
        )


def _check_bucket(peer: PeerConfig) -> None:
    if not re.fullmatch(r"(s3://[a-z0-9][a-z0-9.-]+(/.*)?|/+[^/].*)?", peer.bucket):
        raise ConfigError(
            f"peer.bucket is {peer.bucket!r}, expected s3://name or s3://name/prefix,"
            " or the absolute path of a directory"
        )
    if peer.bucket_owns and not peer.bucket:
        raise ConfigError("peer.bucket_owns is true, but peer.bucket names no bucket or directory")
    if peer.bucket_endpoint and peer.bucket.startswith("/"):
        raise ConfigError("peer.bucket_endpoint is set, but peer.bucket is a directory")
    if peer.bucket and not re.fullmatch(r"(?i)(https?://\S+)?", peer.bucket_endpoint):
        raise ConfigError(
            f"peer.bucket_endpoint is {peer.bucket_endpoint!r}, expected http://… or https://…"
        )


def _check_store(store: StoreConfig) -> None:
    if store.directory and not (store.directory.startswith("/") and store.directory.isprintable()):
        raise ConfigError(f"store.directory is {store.directory!r}, expected an absolute path")
    if bool(store.urls) != (store.engine == "etcd"):
        raise ConfigError(
            'store.engine = "etcd" and store.endpoints are set together, or neither is'
        )
    for url in store.urls:
        found = re.fullmatch(r"(https?)://([A-Za-z0-9.-]+|\[[0-9a-fA-F:]+\]):(\d{1,5})", url)
        if found is None or int(found[3]) > PORT_MAX:
            raise ConfigError(f"store.endpoints has {url!r}, expected https://host:port")
        if found[1] == "http" and not re.fullmatch(r"localhost|127(\.\d+){3}|\[::1\]", found[2]):
            raise ConfigError(
                f"store.endpoints has {url!r}, expected https:// beyond the loopback",
                hint="whoever can write to etcd controls the cluster",
            )
    if store.key and not store.certificate:
        raise ConfigError("store.key needs store.certificate")
    if bool(store.user) != bool(store.password_file):
        raise ConfigError("store.user and store.password_file are set together, or neither is")
    if not re.fullmatch(r"[A-Za-z0-9/._-]{1,200}", store.prefix):
        raise ConfigError(f"store.prefix is {store.prefix!r}, expected a path such as /hostd")


def _check_registries(build: BuildConfig) -> None:
    places = {f"build.registries.{name}": place for name, place in build.registries.items()}
    if build.registry:
        places["build.registry"] = build.registry
    for key, place in places.items():
        if not re.fullmatch(r"(https?://)?[A-Za-z0-9.:\[\]-]+(/[a-z0-9._/-]*)?", place):
            raise ConfigError(f"{key} is {place!r}, expected host:port, http://host or host/path")


def _check_web(web: WebConfig) -> None:
    if not re.fullmatch(r"[a-z0-9., -]*", web.custom_domains):
        raise ConfigError(
            f"web.custom_domains is {web.custom_domains!r}, expected domains in small letters,"
            " separated by commas",
            hint="a domain includes all names below it: no * is needed",
        )
    if web.acme_directory and not web.acme_directory.startswith("https://"):
        raise ConfigError(f"web.acme_directory is {web.acme_directory!r}, expected an https:// URL")


def _check_mail(mail: MailConfig) -> None:
    if mail.server and not re.fullmatch(r"[\w.%+-]+@[A-Za-z0-9.-]+", mail.sender, re.ASCII):
        raise ConfigError(f"mail.sender is {mail.sender!r}, expected a mail address")
    if bool(mail.user) != bool(mail.password_file) and not mail.password:
        raise ConfigError("mail.user and mail.password_file are set together, or neither is")
    if mail.user and mail.security == "none":
        raise ConfigError("mail.user needs mail.security starttls or tls, to protect the password")


def _check_cloud(cloud: CloudConfig) -> None:
    if cloud.bundle_dir and not cloud.bundle_dir.startswith("/"):
        raise ConfigError(f"cloud.bundle_dir is {cloud.bundle_dir!r}, expected an absolute path")
    if not re.fullmatch(r"http://[A-Za-z0-9.:\[\]-]+/?", cloud.metadata_url):
        raise ConfigError(
            f"cloud.metadata_url is {cloud.metadata_url!r}, expected http://host or http://host:port"
        )


def _check_own_directories(config: Config) -> None:
    value = operator.attrgetter
    for key in ("data_dir", "run_dir"):
        if not value(key)(config).is_absolute():
            raise ConfigError(f"{key} is {str(value(key)(config))!r}, expected an absolute path")
    if (length := len(str(config.run_dir))) > _RUN_DIR_LENGTH_MAX:
        raise ConfigError(
            f"run_dir is {length} characters long, at most {_RUN_DIR_LENGTH_MAX} fit a socket name"
        )


def _check(config: Config) -> None:
    value = operator.attrgetter
    for key, choices in CHOICES.items():
        if (chosen := value(key)(config)) not in choices:
            expected = f"{', '.join(choices[:-1])} or {choices[-1]}"
            raise ConfigError(f"{key} is {chosen!r}, expected {expected}")
    for key, (least, most) in _RANGES.items():
        if not least <= (number := value(key)(config)) <= most:
            raise ConfigError(f"{key} is {number}, expected {least} to {most}")
    for entry in filter(None, config.runtime.host_directories.split(",")):
        is_path = re.fullmatch(r"\s*/[^:]*(:ro|:root|:owner=[\w.@-]+)*\s*", entry)
        if not is_path or ".." in entry.split("/"):
            raise ConfigError(
                f"runtime.host_directories has {entry!r}, expected absolute paths, separated by"
                " commas, each with or without :ro, :root and :owner=NAME"
            )
    _check_store_directories(config)
    _check_cache(config.cache)
    _check_api(config.api)
    _check_patience(config.runtime)
    _check_bucket(config.peer)
    _check_store(config.store)
    _check_registries(config.build)
    _check_web(config.web)
    _check_mail(config.mail)
    _check_cloud(config.cloud)
    for key in ("api.listen", "web.listen", "web.acme_listen", "peer.listen", "mail.server"):
        listen = value(key)(config)
        host, _, port = listen.rpartition(":")
        is_address = host and port.isdigit() and int(port) <= PORT_MAX
        if not is_address and (listen or key in ("peer.listen", "web.acme_listen")):
            raise ConfigError(f"{key} is {listen!r}, expected host:port")
