"""A container of a web app takes many requests at once, unless its author has chosen."""

from typing import Any

import pytest

import hostd
from hostd.sdk.cls import class_fields


def inputs_max(*decorators: Any, **options: Any) -> object:
    def page() -> None:
        pass

    made: Any = page
    for decorate in decorators:
        made = decorate(made)
    function = hostd.App("web").function(serialized=True, **options)(made)
    return function.fields.get("inputs_max", 1)


@pytest.mark.parametrize("kind", [hostd.asgi_app(), hostd.wsgi_app(), hostd.web_server(8000)])
def test_one_container_of_a_web_app_takes_a_whole_page(kind: Any) -> None:
    assert inputs_max(kind) == 1_000


def test_the_authors_choice_stays() -> None:
    assert inputs_max(hostd.asgi_app(), hostd.concurrent(max_inputs=1)) == 1
    assert inputs_max(hostd.asgi_app(), single_use_containers=True) == 1


def test_a_function_that_is_the_handler_itself_runs_one_request_at_a_time() -> None:
    assert inputs_max(hostd.fastapi_endpoint()) == 1


def test_the_other_methods_of_a_class_do_not_begin_to_run_side_by_side() -> None:
    class Page:
        @hostd.asgi_app()
        def page(self) -> None:
            pass

    class Model(Page):
        @hostd.method()
        def predict(self) -> None:
            pass

    assert [class_fields(each, {}).get("inputs_max") for each in (Page, Model)] == [1_000, None]
