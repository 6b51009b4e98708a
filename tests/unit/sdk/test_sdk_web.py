"""Web decorators: what they note, and what they refuse."""

import pytest

import hostd
from hostd.errors import InvalidError


def test_the_decorator_is_a_field_of_the_function():
    app = hostd.App("w")

    @app.function(serialized=True)
    @hostd.web_server(8080, label="my-site", requires_proxy_auth=True)
    def site():
        pass

    assert site.fields["web"] == {
        "kind": "server",
        "port": 8080,
        "startup_timeout_s": 120.0,
        "requires_proxy_auth": True,
        "label": "my-site",
    }


async def coroutine():
    pass


@pytest.mark.parametrize(
    ("decorate", "text"),
    [
        (lambda: hostd.asgi_app(lambda: None), "without parentheses"),
        (lambda: hostd.web_server(lambda: None), "without parentheses"),
        (lambda: hostd.web_server(0), "port is 0"),
        (lambda: hostd.web_server("80"), "port is '80'"),
        (lambda: hostd.web_server(80, startup_timeout=float("nan")), "startup_timeout is nan"),
        (lambda: hostd.fastapi_endpoint(method="fetch"), "method is 'FETCH'"),
        (lambda: hostd.asgi_app(label="a/b"), "no part of a host name"),
        (lambda: hostd.asgi_app(label="x" * 60), "no part of a host name"),
        (lambda: hostd.asgi_app(custom_domains=["*.example"]), "expected a host name"),
        (lambda: hostd.asgi_app()(coroutine), "is async"),
        (lambda: hostd.wsgi_app()(lambda environ, start: None), "without arguments, it has 2"),
        (lambda: hostd.wsgi_app()(hostd.asgi_app()(lambda: None)), "two web decorators"),
        (lambda: hostd.wsgi_app()(object()), "not a function"),
        (lambda: hostd.forward(8000), "outside a container"),
    ],
)
def test_mistakes_are_refused_where_they_are_made(decorate, text):
    with pytest.raises(InvalidError, match=text):
        decorate()
