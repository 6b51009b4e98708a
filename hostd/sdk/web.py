"""Decorators below ``@app.function()`` for functions that answer HTTP requests.

They note on the function what kind of web app it makes; the runner serves it
(``hostd/runner/web``).
"""

from __future__ import annotations

from hostd.errors import InvalidError
from hostd.sdk.arguments import checked, with_modal_keywords
from hostd.sdk.marks import NOTES
from hostd.sdk.options import flag, items_of, number, whole_number

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from typing import Any, TypeVar

    F = TypeVar("F", bound=Callable[..., Any])

METHODS = frozenset(["GET", "POST", "PUT", "PATCH", "DELETE", "HEAD", "OPTIONS"])


@checked
def fastapi_endpoint(
    _missing_parentheses: object = None,
    *,
    method: str = "GET",
    label: str | None = None,
    custom_domains: Sequence[str] | None = None,
    docs: bool = False,
    requires_proxy_auth: bool = True,
    rate_limit: float | None = None,
) -> Callable[[F], F]:
    """Answer requests with what the function returns; needs FastAPI in the image."""
    method = method.upper()
    if method not in METHODS:
        raise InvalidError(
            f"method is {method!r:.80}, expected one of {', '.join(sorted(METHODS))}"
        )
    fields: dict[str, object] = {"kind": "fastapi", "method": method, "docs": flag("docs", docs)}
    common = _common(label, custom_domains, requires_proxy_auth, rate_limit)
    return _decorator("fastapi_endpoint", _missing_parentheses, {**fields, **common})


@checked
def asgi_app(
    _missing_parentheses: object = None,
    *,
    label: str | None = None,
    custom_domains: Sequence[str] | None = None,
    requires_proxy_auth: bool = True,
    rate_limit: float | None = None,
) -> Callable[[F], F]:
    """Serve the ASGI app that the function returns: FastAPI, Starlette, Django, Litestar, …"""
    fields = {"kind": "asgi", **_common(label, custom_domains, requires_proxy_auth, rate_limit)}
    return _decorator("asgi_app", _missing_parentheses, fields)


@checked
def wsgi_app(
    _missing_parentheses: object = None,
    *,
    label: str | None = None,
    custom_domains: Sequence[str] | None = None,
    requires_proxy_auth: bool = True,
    rate_limit: float | None = None,
) -> Callable[[F], F]:
    """Serve the WSGI app that the function returns: Flask, Django, …"""
    fields = {"kind": "wsgi", **_common(label, custom_domains, requires_proxy_auth, rate_limit)}
    return _decorator("wsgi_app", _missing_parentheses, fields)


@with_modal_keywords
def web_server(
    port: int,
    *,
    startup_timeout: float = 120.0,
    health_path: str | None = None,
    label: str | None = None,
    custom_domains: Sequence[str] | None = None,
    requires_proxy_auth: bool = True,
    rate_limit: float | None = None,
) -> Callable[[F], F]:
    """Pass requests on to a server that the function starts, on this port, and then returns.

    With ``health_path``, the server gets requests once that path gives a status of 2xx, and is
    replaced when it stops doing so.
    """
    if callable(port):
        raise InvalidError("@web_server was used without parentheses", hint="@web_server(8000)")
    fields = {
        "kind": "server",
        "port": whole_number("port", port, 1, 65_535),
        "startup_timeout_s": number("startup_timeout", startup_timeout, 0.001, 86_400),
    }
    common = _common(label, custom_domains, requires_proxy_auth, rate_limit)
    decorate: Callable[[F], F] = _decorator("web_server", None, {**fields, **common})
    if health_path is None:
        return decorate
    is_text = isinstance(health_path, str) and health_path.isascii() and health_path.isprintable()
    if not (is_text and health_path.startswith("/") and " " not in health_path):
        raise InvalidError(
            f"health_path is {health_path!r:.80}, expected the path of a URL",
            hint='health_path="/health"',
        )

    def with_health_path(raw: F) -> F:
        decorated = decorate(raw)
        vars(raw)["_hostd_health_path"] = health_path  # Only its container needs to know.
        return decorated

    return with_health_path


def _common(
    label: str | None,
    custom_domains: Sequence[str] | None,
    requires_proxy_auth: bool,
    rate_limit: float | None,
) -> dict[str, object]:
    needs_auth = flag("requires_proxy_auth", requires_proxy_auth)
    fields: dict[str, object] = {"requires_proxy_auth": needs_auth}
    if not needs_auth:
        fields["is_public"] = True
    if custom_domains is not None:
        fields["custom_domains"] = [_domain(d) for d in items_of("custom_domains", custom_domains)]
    if rate_limit is not None:
        fields["rate_limit"] = number("rate_limit", rate_limit, 0.001, 1_000_000)
    if label is not None:
        rest = label.replace("-", "a") if isinstance(label, str) else ""
        if not rest.isascii() or not rest.isalnum() or rest != rest.lower() or len(label) > 59:
            raise InvalidError(
                f"label {label!r:.80} is no part of a host name: small letters, digits and -, "
                "at most 59"
            )
        fields["label"] = label
    return fields


def _domain(name: object) -> str:
    parts = name.replace("-", "a").split(".") if isinstance(name, str) else []
    if len(parts) < 2 or not all(part.isascii() and part.isalnum() for part in parts):
        raise InvalidError(
            f"custom_domains has {name!r:.80}, expected a host name such as api.example.org",
            hint="without scheme, port and wildcard",
        )
    return str(name).lower()


def _decorator(name: str, missing: object, fields: dict[str, object]) -> Callable[[F], F]:
    if missing is not None:
        raise InvalidError(f"@{name} was used without parentheses", hint=f"write @{name}()")

    def decorate(raw: Any) -> Any:
        code = getattr(raw, "__code__", None)
        if code is None:
            raise InvalidError(
                f"@{name} was put on {raw!r:.80}, which is not a function",
                hint="put it below @app.function(), on the function itself",
            )
        notes = getattr(raw, NOTES, {})
        if "web" in notes:
            raise InvalidError(f"function {raw.__qualname__} has two web decorators")
        owner = raw.__qualname__.rpartition(".")[0]
        is_method = bool(owner) and not owner.endswith("<locals>")
        if fields["kind"] != "fastapi":
            _check_factory(name, raw, code, own=int(is_method))
        setattr(raw, NOTES, {**notes, "web": fields})
        if is_method:
            from hostd.sdk.marks import Method

            return Method(raw, is_generator=False)
        return raw

    return decorate


def _check_factory(name: str, raw: Any, code: Any, *, own: int) -> None:
    """A function that makes a web app takes nothing and is no coroutine."""
    if code.co_flags & 0x2A0:  # generators and coroutines of any kind (inspect.CO_*)
        raise InvalidError(f"@{name} needs a plain function, {raw.__qualname__} is async")
    required = code.co_argcount - own - len(raw.__defaults__ or ())
    if required > 0:
        raise InvalidError(
            f"@{name} calls {raw.__qualname__} without arguments, it has {required}",
            hint="the function makes the app; requests reach the app, not the function",
        )
