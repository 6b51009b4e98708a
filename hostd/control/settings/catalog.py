"""Says which settings belong to the lab, and checks their values. It does no I/O."""

from __future__ import annotations

import difflib
import json
import operator
import re
from collections.abc import Mapping
from dataclasses import dataclass

from hostd.config import Config, known_keys, with_values
from hostd.control.settings.descriptions import plain_description
from hostd.control.work.slurm_site import site_of
from hostd.errors import ConfigError, InvalidError
from hostd.runtime.network import open_addresses
from hostd.shared.units import DAY, parse_duration

HIDDEN = "(hidden)"
EVENT_VALUE_MAX = 500
_LABEL = r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?"
_NAME = rf"{_LABEL}(\.{_LABEL})*"
_HOST = rf"(?i:{_NAME}|\[[0-9a-f:]+\])"
_URL = (rf"https?://{_HOST}(:[0-9]{{1,5}})?(/\S*)?", "a URL without a password")


@dataclass(frozen=True, slots=True)
class Setting:
    """How one setting of the lab behaves."""

    needs_restart: bool = False
    is_for_workers: bool = False
    """Every host uses it. Otherwise only the leader does, so a worker's default does not count."""
    is_retention: bool = False
    is_secret: bool = False
    requires: str = ""
    """It takes effect once this other setting has a value, so that the order does not matter."""
    part_of: tuple[str, ...] = ()
    """A host that sets one of these itself does not take this setting from the lab either."""
    form: tuple[str, str] | None = None
    """A pattern with its description, which is stricter than what a host's file may have."""


def _at_start(form: tuple[str, str] | None = None, *, part_of: str = "") -> Setting:
    """Describe a setting that every host reads once, when its daemon starts."""
    return Setting(
        needs_restart=True,
        is_for_workers=True,
        requires=part_of,
        part_of=(part_of,) if part_of else (),
        form=form,
    )


SWITCHES = {
    "ownership": "Whether users are kept from each other's work and secrets.",
    "preemption": "Whether the queue may stop running jobs to make room.",
    "slurm": "Whether all Unix users of the hosts may use Slurm's commands.",
    "function_preemption": "Whether preemption also applies to the containers of functions.",
}
_MAIL = ("mail.server",)
SETTINGS = {
    "limits.job_hours_max": Setting(),
    "limits.jobs_per_user_max": Setting(),
    "limits.preempt_after_s": Setting(),
    "limits.spare_after_s": Setting(),
    "limits.data_wait_s": Setting(),
    "limits.read_wait_s": Setting(),
    "limits.gpu_idle_s": Setting(),
    "limits.gpu_reclaim_s": Setting(),
    "limits.job_stall_s": Setting(),
    "limits.job_days": Setting(is_retention=True),
    "limits.results_days": Setting(is_retention=True),
    "limits.image_days": Setting(is_retention=True),
    "mail.server": Setting(requires="mail.sender", form=(rf"{_HOST}:[1-9][0-9]*", "host:port")),
    "mail.sender": Setting(part_of=_MAIL),
    "mail.security": Setting(part_of=_MAIL),
    "mail.user": Setting(requires="mail.password", part_of=_MAIL),
    "mail.password": Setting(is_secret=True, requires="mail.user", part_of=(*_MAIL, "mail.user")),
    "runtime.open_addresses": Setting(is_for_workers=True),
    "slurm.partitions": Setting(),
    "slurm.qos": Setting(),
    "api.callback_networks": Setting(),
    "api.leaderless_s": Setting(is_for_workers=True),
    "api.oidc_issuer": Setting(is_for_workers=True, form=_URL),
    "peer.replicas": Setting(),
    "peer.bucket": _at_start(),
    "peer.bucket_endpoint": _at_start(_URL, part_of="peer.bucket"),
    "peer.bucket_counts": _at_start(part_of="peer.bucket"),
    "peer.bucket_owns": _at_start(part_of="peer.bucket"),
    "web.redirect_after_s": Setting(),
    "web.domain": _at_start((_NAME, "a domain in small letters, such as apps.lab.example")),
    "web.custom_domains": _at_start(),
    "web.acme_directory": _at_start(_URL),
    "cache.hub_url": _at_start(_URL),
    "build.registry": Setting(needs_restart=True),
    "build.registries": Setting(needs_restart=True),
}
_HOST_FILES = re.compile(
    r".*(_dir|directories|_file|ca_bundle|\.certificate|\.key|_devices|\.oci|\.mirror)"
)
_ON_THE_HOST = "root sets it in /etc/hostd/hostd.toml on each host, and restarts hostd"
_PARTNERS = {
    "mail.server": "mail.example:25",
    "mail.sender": "hostd@mail.example",
    "mail.password": "-",
    "peer.bucket": "s3://example",
}
"""They stand in for what is not set yet, so that a value is checked before its partner is known."""


def text_of(config: Config, key: str) -> str:
    """Return a setting's value as the text that ``with_values`` reads back."""
    value = operator.attrgetter(key)(config)
    if isinstance(value, Mapping):
        # The order stays, because Slurm's commands list partitions in it.
        pairs = json.dumps(value, ensure_ascii=False, separators=(", ", " = "))[1:-1]
        return f"{{ {pairs} }}" if pairs else "{}"
    return value if isinstance(value, str) else json.dumps(value).removesuffix(".0")


def shown(key: str, text: str) -> str:
    """Return a value without credentials. A host's own URL may contain a password."""
    if SETTINGS[key].is_secret:
        return text and HIDDEN
    return re.sub(r"://\S*@", f"://{HIDDEN}@", text) if SETTINGS[key].form == _URL else text


def shown_in_events(key: str, text: str) -> str:
    """Return a value as every user may see it. A login is half of a credential."""
    if text and key in ("mail.user", "mail.password"):
        return HIDDEN
    return re.sub(r"://\S*@", f"://{HIDDEN}@", text)[:EVENT_VALUE_MAX] or '""'


DEFAULTS = {key: text_of(Config(), key) for key in SETTINGS}


def require_lab_key(key: str) -> None:
    """Raise InvalidError with the reason if ``key`` is not in ``SETTINGS``."""
    if key in SETTINGS:
        return
    if key in SWITCHES:
        raise InvalidError(f"{key} is a switch", hint=f"hostctl cluster set {key} on, or off")
    if key not in known_keys():
        close = difflib.get_close_matches(key, [*SWITCHES, *SETTINGS], n=1)
        hint = f"did you mean {close[0]}?" if close else "hostctl cluster settings lists them"
        raise InvalidError(f"{key!r} is not a setting", hint=hint)
    if key.startswith("store."):
        why = "a host needs it before it can read the cluster's state"
    elif _HOST_FILES.fullmatch(key):
        why = "it gives access to a host's own files"
    else:
        why = "it describes one host"
    hint = "hostctl cluster set mail.password -" if key == "mail.password_file" else _ON_THE_HOST
    raise InvalidError(f"{key} is not a setting of the lab: {why}", hint=hint)


def checked(key: str, text: str, lab: Mapping[str, str]) -> str:
    """Return the text to store for a new value, given the lab's other settings.

    Raises:
        InvalidError: the value is malformed, or contradicts another setting.
    """
    if not text.isprintable():
        raise InvalidError(f"{key} has a line break or another control character")
    if key in ("mail.user", "mail.password") and not text.isascii():
        raise InvalidError(f"{key} must be ASCII, because hostd can send no other login")
    if text and (form := SETTINGS[key].form) and not re.fullmatch(form[0], text, re.ASCII):
        raise InvalidError(f"{key} is {shown(key, text)!r}, expected {form[1]}")
    if key == "peer.bucket" and text.startswith("/"):
        raise InvalidError(
            "a directory as peer.bucket gives access to a host's own files", hint=_ON_THE_HOST
        )
    values = {**lab, key: text}
    values |= {name: partner for name, partner in _PARTNERS.items() if not values.get(name)}
    try:
        config = with_values(Config(), values, source="the new value")
        site_of(config.slurm)
        open_addresses.parse(config.runtime.open_addresses)
    except ConfigError as error:
        hint = error.hint or f"{key}: {plain_description(key)}"
        raise InvalidError(str(error).removeprefix("the new value: "), hint=hint) from None
    if SETTINGS[key].is_retention:
        _refuse_ambiguous_retention(key, text)
    return text and text_of(config, key)


def _refuse_ambiguous_retention(key: str, text: str) -> None:
    """Refuse a spelling by which an admin may mean much more than it says.

    A host's own file is not checked, because a daemon must start with what its release accepted.
    """
    days = parse_duration(text, DAY) or 0
    hint = "a retention counts whole days, as in 1d, 12w, 6mo or 1y"
    if days % 1 and re.search(r"(?i)[\d.\s]m(?![a-z])", text):
        raise InvalidError(f"{key} is {text!r}, in which m could mean minutes or months", hint=hint)
    if 0 < days < 1 and ":" in text:
        raise InvalidError(f"{key} is {text!r}, which is less than a day", hint=hint)
