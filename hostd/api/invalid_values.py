"""Says in words what a field of a request must be, where msgspec would quote a regular expression.

These messages reach people, because ``hostctl`` and the web UI pass on what they have typed.
"""

from __future__ import annotations

import re
from typing import Any, get_args

from hostd.errors import InvalidError
from hostd.model import apps, base, hosts, sandboxes, upgrades, users, workspaces
from hostd.shared.units import memory_text, spell_limit


def _pattern(annotated: Any) -> str:
    return str(get_args(annotated)[1].pattern)


_FORMS = {
    _pattern(kind): words
    for kind, words in (
        (base.Name, "1 to 64 letters, digits and _ - . that do not begin with - or a dot"),
        (base.AbsolutePath, "a path that begins with /"),
        (base.CallbackURL, "an address that begins with http:// or https://"),
        (base.DigestText, "blake3: or sha256: and 64 hexadecimal digits"),
        (get_args(base.EnvMap)[0], "letters, digits and _, and not begin with a digit"),
        (get_args(hosts.LabelMap)[0], "1 to 63 letters and digits, with _ . / - inside"),
        (users.UserName, "1 to 64 small letters and digits, with _ . @ - inside"),
        (users.UnixName, "the name of a Unix account, without : / or a comma"),
        (workspaces.WorkspaceName, "1 to 40 small letters, digits and inner hyphens"),
        (sandboxes.CIDR, "an IPv4 address or network, such as 10.0.0.0/8"),
        (sandboxes.Domain, "a domain in small letters, such as example.org or *.example.org"),
        (upgrades.Version, "a version such as 1.2.0"),
        (apps.GPUWish, "a type in capitals and a number from 1 to 99, such as H100:2 or ANY:1"),
    )
}  # fmt: skip
_FORMS_BY_FIELD = {
    "label": "1 to 63 small letters, digits and inner hyphens",
    "host_key": "a fingerprint as ssh-keygen -l prints it: SHA256: and 43 characters",
    "endpoint_url": "an address that begins with http:// or https://",
    "key_prefix": "empty, or end with /",
    "role_arn": "an ARN, which begins with arn:",
    "means": "names of GPUs such as A100-80GB",
    "user_metadata": "printable ASCII characters",
    **dict.fromkeys(("id", "call", "function_ids", "digest"), "an id as hostd makes them"),
}
_BOUNDS = {"<=": "at most", "<": "less than", ">=": "at least", ">": "more than"}


def invalid_request(error: Exception) -> InvalidError:
    """Return the refusal for an error of msgspec. Its ``field`` lets a form show it in place."""
    found = re.fullmatch(
        r"Expected `[^`]+` (.+) - at (`key` in )?`\$\.(.+)`", str(error), re.DOTALL
    )
    if found is not None:
        place = re.sub(r"\[\.\.\.\]", "", found[3])
        field = re.sub(r"\[\d+\]", "", place).rpartition(".")[2]
        if demand := _demand(found[1], field):
            subject = f"each key of {place}" if found[2] else place
            return InvalidError(f"{subject} must {demand}", field=place)
    return InvalidError(
        f"request: {error}", hint="GET /api/v1/openapi.json describes the public routes"
    )


def _demand(constraint: str, field: str) -> str:
    if constraint.startswith("matching regex"):
        known = (words for text, words in _FORMS.items() if constraint.endswith(repr(text)))
        form = next(known, _FORMS_BY_FIELD.get(field, "text without control characters"))
        return f"be {form}"
    found = re.fullmatch(r"(of length )?([<>]=?) (\S+)", constraint)
    if found is None:
        return ""
    bound, amount = _BOUNDS[found[2]], float(found[3])
    if found[1]:
        is_empty = (found[2], amount) == (">=", 1)
        return "not be empty" if is_empty else f"have a length of {bound} {amount:,.0f}"
    if amount > 0 and field.endswith("_s"):
        return f"be {bound} {spell_limit(amount)}"
    if amount > 0 and field.endswith("_mib"):
        return f"be {bound} {memory_text(round(amount))}"
    return f"be {bound} {amount:,.10g}"
