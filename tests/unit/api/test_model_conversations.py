"""Which requests to a model count as one conversation, and which routes can be read."""

import json

import pytest

from hostd.api.gateway.model_conversations import conversation_of
from hostd.api.gateway.model_routes import engine_route, reading_route

SYSTEM = {"role": "system", "content": "Be brief."}


def said(text, role="user"):
    return {"role": role, "content": text}


def name_of(route="/v1/chat/completions", **fields):
    return conversation_of(json.dumps(fields).encode(), route)[0]


@pytest.mark.parametrize(
    ("route", "field"),
    [
        ("/v1/chat/completions", "messages"),
        ("/v1/messages", "messages"),
        ("/v1/responses", "input"),
    ],
)
def test_later_turns_have_the_name_of_the_first_and_other_questions_do_not(route, field):
    first = [SYSTEM, said([{"type": "text", "text": "a"}])]
    turns = first, [*first, said("b", "assistant"), said("c")], [SYSTEM, said("other")]
    names = [name_of(route, **{field: each}) for each in turns]
    assert names[0] == names[1] != names[2]


def test_plain_prompts_with_one_long_beginning_are_one_conversation():
    names = [name_of("/v1/completions", prompt=each) for each in ("x" * 2_000, "x" * 3_000, "y")]
    assert names[0] == names[1] != names[2]


def test_a_client_can_name_its_conversation():
    assert len({name_of(prompt_cache_key="k", messages=[said(each)]) for each in "ab"}) == 1


@pytest.mark.parametrize("body", [b"", b"{}", b'{"messages": [1]}', b'{"input": ["a"]}', b"\xff"])
def test_a_body_without_messages_names_none(body):
    assert conversation_of(body, "/v1/chat/completions") == ("", "")


@pytest.mark.parametrize(
    "path", ["/v1/responses/../../sleep", "/v1/responses/a/cancel", "/v1/responses/a?b", "/metrics"]
)
def test_other_routes_stay_closed(path):
    assert (reading_route(path), engine_route(path)) == (None, None)
