"""The keywords of ``@app.function`` in the form the API takes, with their bounds checked at once.

A wrong value fails where it is written, in the user's own file, not minutes later on a host.
"""

from __future__ import annotations

from hostd.errors import InvalidError
from hostd.sdk.arguments import NAME_LENGTH_MAX, PATH_LENGTH_MAX, is_name, is_path, path_text
from hostd.sdk.attached import attached_fields
from hostd.sdk.context import is_local, is_modal
from hostd.sdk.retries import Retries, retries_of
from hostd.shared.file_names import as_spelled

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping
    from typing import Any, Union

    from hostd.sdk.app import App

    Request = Union[float, tuple[float, float], None]
    """What is asked for, or that and a limit."""

TIMEOUT_S_MAX = 86_400
"""24 hours."""
CPU_MAX = 1024
MEMORY_MIB_MIN, MEMORY_MIB_MAX = 16, 1 << 24
CONTAINERS_MAX = 10_000
DISK_MIB_MAX = 1 << 30
HOST_NAME_LENGTH_MAX, LABEL_LENGTH_MAX = 253, 63
SCALEDOWN_S_MIN, SCALEDOWN_S_MAX = 2, 3_600
GPU_PATTERN = r"([A-Za-z0-9]+(?:-[A-Za-z0-9]+)*)([!+]?)(?::\s*0*([1-9][0-9]?))?"
"""``H100!`` is Modal's for no better one instead; hostd never takes another. ``B200+`` allows the
successor."""
_SUCCESSORS = {"B200": "B300", "H100": "H200"}


_OF_CLOUDS = ("routing_region", "proxy", "i6pn", "experimental_options")
"""Wishes that mean nothing on hosts of one's own: scripts that have them run all the same."""


def function_fields(
    what: str, given: Mapping[str, Any], app: App | None = None
) -> dict[str, object]:
    """The keywords of ``@app.function``, ``@app.cls`` and ``with_options`` as the API takes them.

    Args:
        what: the decorator, for messages.
        given: by name; what is missing or None says nothing.
        app: its secrets and volumes come before the function's own.

    Raises:
        InvalidError: a value is of a wrong type, or out of range.
    """
    get = (_in_our_ranges(given) if is_modal() else given).get
    warn_of_clouds(what, [name for name in _OF_CLOUDS if get(name)])
    check_image(what, get("image"))
    fields = {
        **resource_fields(get("cpu"), get("memory")),
        **scaling_fields(
            get("min_containers"),
            get("max_containers"),
            get("buffer_containers"),
            get("scaledown_window"),
        ),
        **time_fields(get("timeout"), get("startup_timeout"), get("retries")),
        **_attached(what, get("secrets") or (), _volumes(what, given), app),
        **constraint_fields(get("hosts"), get("labels"), get("ephemeral_disk")),
        **_callback_fields(what, get("callback_url")),
    }
    fields.update(_submit_fields(what, given))
    if get("gpu") is not None:
        fields["gpu"] = gpu_wishes(what, get("gpu"))
    if get("gpu_memory") is not None:
        fields["gpu"] = shared_gpus(gpu_wishes(what, get("gpu") or []), get("gpu_memory"))
    if get("cloud") or get("region"):
        from hostd.sdk.cloud_wishes import cloud_fields

        fields.update(cloud_fields(what, get("cloud"), get("region")))
    if get("schedule") is not None:
        from hostd.sdk.schedules import schedule_fields

        fields.update(schedule_fields(get("schedule")))
    if get("env") is not None:
        fields["env"] = check_env("env", get("env"))
    if is_modal() and ("env" in fields or "image" in given):
        fields["env"] = {**check_env("env", get("env")), "HOSTD_AS_MODAL": "1"}
    for name, field in _FLAGS.items():
        if get(name) is not None:
            value = flag(name, get(name))
            if field is not None:
                fields[field] = value
    if get("enable_memory_snapshot"):
        fields["env"] = {**fields.get("env", {}), "HOSTD_MEMORY_SNAPSHOT": "1"}  # type: ignore[dict-item]
    if get("max_inputs") is not None:  # Modal's older keyword; it takes no other number either.
        fields["single_use"] = whole_number("max_inputs", get("max_inputs"), 1, 1) == 1
    return fields


def _in_our_ranges(given: Mapping[str, Any]) -> dict[str, Any]:
    """The keywords with what Modal takes for "none", or rounds up, in our terms."""
    found = dict(given)
    for name in ("cpu", "memory", "ephemeral_disk", "max_containers", "timeout", "gpu"):
        found[name] = found.get(name) or None
    memory = found["memory"]
    if isinstance(memory, int) and memory > 0:
        found["memory"] = max(memory, MEMORY_MIB_MIN)
    elif isinstance(memory, tuple) and all(isinstance(each, int) for each in memory):
        found["memory"] = tuple(max(each, MEMORY_MIB_MIN) for each in memory)
    return found


def ignore(what: str, **given: object) -> None:
    """Warn of those of these keywords that are given; ``differences.py`` has the reasons."""
    if any(given.values()) and is_local():
        from hostd.sdk.modal_names import differences

        differences.ignore(what, **given)


def _volumes(what: str, given: Mapping[str, Any]) -> Any:
    """``network_file_systems`` is Modal's older keyword for what is mounted."""
    volumes, older = given.get("volumes") or {}, given.get("network_file_systems")
    if not older:
        return volumes
    for each in (older, volumes):
        attached_fields(what, (), each)
    return {**older, **volumes}


def _submit_fields(what: str, given: Mapping[str, Any]) -> dict[str, object]:
    if not flag("allow_submit", given.get("allow_submit", False)):
        return {}
    if given.get("restrict_modal_access") or given.get("block_network"):
        raise InvalidError(
            f"{what}: allow_submit would undo restrict_modal_access or block_network"
        )
    return {"allow_submit": True}


def _callback_fields(what: str, url: object) -> dict[str, object]:
    if url is None:
        return {}
    if not isinstance(url, str) or not url.startswith(("http://", "https://")):
        raise InvalidError(f"{what}: callback_url is {url!r:.80}, expected https://… or http://…")
    return {"callback_url": url}


def _attached(what: str, secrets: Any, volumes: Any, app: App | None) -> dict[str, object]:
    fields = attached_fields(what, secrets, volumes)
    if app is None or not (app.secrets or app.volumes):
        return fields
    return attached_fields(what, (*app.secrets, *secrets), {**app.volumes, **volumes})


_FLAGS = {
    "serialized": None,
    "is_generator": None,
    "include_source": None,
    "nonpreemptible": "nonpreemptible",
    "enable_memory_snapshot": None,
    "block_network": "block_network",
    "restrict_modal_access": "restrict_access",
    "single_use_containers": "single_use",
}
"""True or False, and the field that it becomes."""


def warn_of_clouds(what: str, names: list[str]) -> None:
    """Say that these keywords are ignored."""
    if names and is_local():
        from hostd.sdk.modal_names.differences import warn

        warn(f"{what}: {', '.join(names)} has no meaning on hosts of your own and is ignored")


def check_image(what: str, image: Any) -> Any:
    """An image, or None.

    Raises:
        InvalidError: it is something else.
    """
    if image is not None and not hasattr(image, "import_error"):
        raise InvalidError(
            f"{what}: image is {image!r:.80}, expected a hostd.Image",
            hint='hostd.Image.from_registry("python:3.12") makes one of a reference',
        )
    return image


def flag(name: str, value: object) -> bool:
    """True or False, and nothing that merely counts as one."""
    if not isinstance(value, bool):
        raise InvalidError(f"{name} is {value!r:.80}, expected True or False")
    return value


def check_networks(name: str, networks: Iterable[str]) -> list[str]:
    """Networks in CIDR notation."""
    from ipaddress import IPv4Network

    found = [networks] if isinstance(networks, str) else list(networks)
    for network in found:
        try:
            IPv4Network(network, strict=False)
        except ValueError:
            raise InvalidError(
                f"{name} has {network!r:.80}, expected an IPv4 network such as 10.0.0.0/8"
            ) from None
    return found


def whole_number(name: str, value: object, low: int, high: int) -> int:
    """A whole number within its bounds."""
    return int(_within(name, value, low, high, whole=True))


def number(name: str, value: object, low: float, high: float) -> float:
    """A number within its bounds."""
    return float(_within(name, value, low, high))


def refuse_unsupported(what: str, given: dict[str, object]) -> None:
    """Refuse keywords of Modal's that this version does not have, when they ask for something.

    Raises:
        InvalidError: one has a value that is not its default.
    """
    for name, value in given.items():
        if value is not None and value is not False and value not in ((), [], {}, ""):
            from hostd.sdk.modal_names.differences import refusal

            raise refusal(what, name)


def check_owned_name(what: str, ref: str) -> str:
    """Return ``NAME`` or ``OWNER/NAME``. Raises InvalidError for any other text."""
    owner, slash, name = str(ref).partition("/")
    if slash and owner[:1].isalnum() and is_name(name):
        return ref
    return check_name(what, ref)


def check_name(what: str, name: str) -> str:
    """A name that the API accepts.

    Raises:
        InvalidError: it has other characters, or is too long.
    """
    if not is_name(name):
        raise InvalidError(
            f"{what} {name!r:.80} is not a name: use up to {NAME_LENGTH_MAX} ASCII letters, digits,"
            " _ - and dots, and do not begin with - or a dot"
        )
    return name


def check_path(what: str, path: object) -> str:
    """A path on a host as text; what is there, the host says.

    Raises:
        InvalidError: it cannot be one.
    """
    if not is_path(path):
        raise InvalidError(
            f"{what} is {path!r:.80}, expected a path: 1 to {PATH_LENGTH_MAX} characters, no NUL"
        )
    return path_text(path)


def check_stored_path(what: str, path: object) -> str:
    """Return a path in a volume as the API spells it. Raises as ``check_path``."""
    return as_spelled(check_path(what, path))


def check_absolute(what: str, path: object) -> str:
    """A path in a container, from its root on."""
    text = check_path(what, path)
    if not text.startswith("/"):
        raise InvalidError(
            f"{what} is {text!r:.80}, expected an absolute path", hint=f"/{text:.80}"
        )
    return text


def items_of(what: str, given: object) -> list[Any]:
    """What a list, a tuple or any other iterable holds; a text is none.

    Raises:
        InvalidError: it is something else.
    """
    if isinstance(given, (str, bytes)) or not hasattr(given, "__iter__"):
        raise InvalidError(f"{what} is {given!r:.80}, expected a list")
    return list(given)


def check_env(what: str, env: Mapping[str, str | None] | None) -> dict[str, str]:
    """Environment variables: text to text; those that are None are left out.

    Raises:
        InvalidError: a key or a value is something else.
    """
    if env is not None and not hasattr(env, "items"):
        raise InvalidError(f"{what} is {env!r:.80}, expected a dict of texts")
    found = {key: value for key, value in (env or {}).items() if value is not None}
    for key, value in found.items():
        if not isinstance(key, str) or not (key.isidentifier() and key.isascii()):
            raise InvalidError(f"{what}: {key!r:.80} is not the name of an environment variable")
        if not isinstance(value, str) or "\0" in value:
            raise InvalidError(f"{what}: {key} is {value!r:.80}, expected a str without NUL")
    return found


def resource_fields(cpu: Request, memory: Request) -> dict[str, object]:
    """``cpu=`` and ``memory=``: a number asks, a pair asks and limits."""
    fields: dict[str, object] = {}
    if cpu is not None:
        asked, limit = _pair("cpu", cpu, 0.001, CPU_MAX)
        fields["cpu"] = float(asked)
        if limit is not None:
            fields["cpu_limit"] = float(limit)
    if memory is not None:
        asked, limit = _pair("memory", memory, MEMORY_MIB_MIN, MEMORY_MIB_MAX)
        fields["memory_mib"] = int(asked)
        if limit is not None:
            fields["memory_limit_mib"] = int(limit)
    return fields


def constraint_fields(hosts: Any, labels: Any, disk_mib: object) -> dict[str, object]:
    """``hosts=``, ``labels=`` and ``ephemeral_disk=``: where containers may run."""
    fields: dict[str, object] = {}
    if hosts is not None:
        names = items_of("hosts", hosts)
        fields["hosts"] = [_word("hosts", name, HOST_NAME_LENGTH_MAX) for name in names]
    if labels is not None:
        if not hasattr(labels, "items"):
            raise InvalidError(f"labels is {labels!r:.80}, expected a dict of texts")
        fields["labels"] = {
            _word("labels", key, LABEL_LENGTH_MAX): _word("labels", value, LABEL_LENGTH_MAX)
            for key, value in labels.items()
        }
    if disk_mib is not None:
        fields["disk_mib"] = whole_number("ephemeral_disk", disk_mib, 1, DISK_MIB_MAX)
    return fields


def _word(what: str, text: object, most: int) -> str:
    if not isinstance(text, str) or not text.isprintable() or not 0 < len(text) <= most:
        raise InvalidError(f"{what} has {text!r:.80}, expected a text of 1 to {most} characters")
    return text


def gpu_wishes(what: str, given: Any) -> list[str]:
    """``gpu=``: ``"any"``, ``"A100-80GB"``, ``"H100:2"``, or a list of these, the best first.

    Raises:
        InvalidError: it is something else.
    """
    import re  # Takes milliseconds in every container.

    wishes = []
    for text in given if isinstance(given, (list, tuple)) else [given]:
        found = re.fullmatch(GPU_PATTERN, text) if isinstance(text, str) else None
        if found is None:
            raise InvalidError(
                f"{what}: gpu is {text!r:.80}, expected a type and a number such as 'H100:2'",
                hint="'any' takes every type, 'RTX-4090' one with these words in its name",
            )
        kind, count = found[1].upper(), found[3] or 1
        wishes.append(f"{kind}:{count}")
        if found[2] == "+" and kind in _SUCCESSORS:
            wishes.append(f"{_SUCCESSORS[kind]}:{count}")
    return wishes


def shared_gpus(wishes: list[str], memory: object, option: str = "gpu_memory") -> list[str]:
    """The wishes for so much of each GPU (MiB, or ``"10G"``); without any, of one of any type.

    Raises:
        InvalidError: it is no size.
    """
    if memory is None:
        return wishes
    from hostd.sdk.submission.job_options import gpu_memory

    mib = gpu_memory(str(memory), option)
    return [f"{wish.partition('@')[0]}@{mib}" for wish in wishes or ["ANY:1"]]


def scaling_fields(
    min_containers: int | None,
    max_containers: int | None,
    buffer_containers: int | None,
    scaledown_window: float | None,
) -> dict[str, object]:
    """How many containers, and for how long they stay without work."""
    fields: dict[str, object] = {}
    for name, count, low in (
        ("min_containers", min_containers, 0),
        ("max_containers", max_containers, 1),
        ("buffer_containers", buffer_containers, 0),
    ):
        if count is not None:
            fields[name] = int(_within(name, count, low, CONTAINERS_MAX, whole=True))
    if scaledown_window is not None:
        window = _within("scaledown_window", scaledown_window, SCALEDOWN_S_MIN, SCALEDOWN_S_MAX)
        fields["scaledown_window_s"] = float(window)
    if max_containers is not None and (min_containers or 0) > max_containers:
        raise InvalidError(
            f"min_containers is {min_containers}, max_containers is {max_containers}"
        )
    return fields


def time_fields(
    timeout: float | None, startup_timeout: float | None, retries: int | Retries | None
) -> dict[str, object]:
    """Time limits and retries of an input."""
    fields: dict[str, object] = {}
    if timeout is not None:
        fields["timeout_s"] = float(_within("timeout", timeout, 0.01, TIMEOUT_S_MAX))
    if startup_timeout is not None:
        limit = _within("startup_timeout", startup_timeout, 0.01, TIMEOUT_S_MAX)
        fields["startup_timeout_s"] = float(limit)
    policy = retries_of(retries)
    if policy is not None:
        fields["retries"] = policy.fields()
    return fields


def _pair(name: str, given: object, low: float, high: float) -> tuple[float, float | None]:
    if not isinstance(given, (tuple, list)):
        return _within(name, given, low, high), None
    if len(given) != 2:
        raise InvalidError(f"{name} is {given!r:.80}, expected a number or (request, limit)")
    asked = _within(f"{name} request", given[0], low, high)
    limit = _within(f"{name} limit", given[1], low, high)
    if limit < asked:
        raise InvalidError(f"{name} limit is {limit}, less than the request {asked}")
    return asked, limit


def _within(name: str, value: object, low: float, high: float, *, whole: bool = False) -> float:
    kinds = (int,) if whole else (int, float)
    if isinstance(value, bool) or not isinstance(value, kinds) or not low <= value <= high:
        raise InvalidError(
            f"{name} is {value!r:.80}, expected {low} to {high}", hint=_as_number(name, value)
        )
    return value


def _as_number(name: str, value: object) -> str | None:
    """What to write for an amount that was given as a text, such as ``"16G"`` or ``"2h"``."""
    if not isinstance(value, str):
        return None
    from hostd.shared import units

    keyword = name.split()[0]
    if keyword in ("memory", "ephemeral_disk"):
        what, amount = "a number of MiB", units.parse_size(value, units.MIB)
    elif keyword.endswith(("timeout", "window")):
        what, amount = "a number of seconds", units.parse_duration(value)
    else:
        is_number = value.strip().replace(".", "", 1).isdecimal()
        what, amount = "a number", float(value) if is_number else None
    if amount is None:
        return f"{keyword} is {what}, without quotes"
    return f"{keyword} is {what}: write {keyword}={amount:.10g}"
