"""Tokens are counted from a stream however it is cut into pieces."""

import json

import pytest

from hostd.api.gateway.model_tokens import TokenCount

CONTENT = b'data: {"choices": [{"delta": {"content": "\\"usage\\""}}], "usage": null}\r\n\r\n' * 3
USAGE = b'data: {"choices": [], "usage": {"prompt_tokens": 5, "completion_tokens": 4}}\r\n'
END = b"\r\ndata: [DONE]"


@pytest.mark.parametrize("size", [1, 7, 1_000])
@pytest.mark.parametrize("hides_usage", [False, True])
def test_all_passes_but_the_counts_that_the_client_has_not_asked_for(size, hides_usage):
    count, stream = TokenCount(hides_usage=hides_usage), CONTENT + USAGE + END
    pieces = [*(stream[at : at + size] for at in range(0, len(stream), size)), b""]
    assert b"".join(map(count.pass_stream, pieces)) == CONTENT + USAGE * (not hides_usage) + END
    assert (count.input_tokens, count.output_tokens) == (5, 4)


def test_a_stream_that_ends_early_counts_its_events():
    count = TokenCount(hides_usage=True)
    assert count.pass_stream(CONTENT) == CONTENT
    assert (count.input_tokens, count.output_tokens) == (0, 3)


@pytest.mark.parametrize(
    ("answer", "counts"),
    [
        (b'{"response": {"usage": {"input_tokens": 2, "output_tokens": 9}}}', (2, 9)),
        (b'{"usage": {"prompt_tokens": -1}}', (0, 0)),
        (b'{"usage": {"prompt_tokens": 99999999999999999999}}', (0, 0)),
        (b"\xff no JSON", (0, 0)),
    ],
)
def test_only_plausible_counts_are_taken(answer, counts):
    count = TokenCount(hides_usage=False)
    count.read_whole(answer)
    assert (count.input_tokens, count.output_tokens) == counts


def test_a_stream_of_the_messages_api_counts_its_input_in_the_first_event():
    count = TokenCount(hides_usage=False)
    stream = (
        b'data: {"message": {"usage": {"input_tokens": 5, "cache_read_input_tokens": 90}}}\n\n'
        b'event: message_delta\ndata: {"usage": {"output_tokens": 7}}\n\n'
    )
    assert count.pass_stream(stream) == stream
    assert (count.input_tokens, count.output_tokens) == (95, 7)


@pytest.mark.parametrize(
    "events",
    [
        pytest.param([(0, 4, 5), (1, 4, 5), (2, 4, 5)], id="with the end of each choice"),
        pytest.param([(None, 4, 5)] * 3, id="after each choice"),
        pytest.param([(0, 4, 1), (1, 4, 1), (0, 4, 2), (None, 12, 15)], id="running, then in all"),
    ],
)
def test_a_stream_with_several_choices_counts_them_all(events):
    count = TokenCount(hides_usage=False)
    for index, inputs, outputs in events:
        usage = {"prompt_tokens": inputs, "completion_tokens": outputs}
        event = {"choices": [] if index is None else [{"index": index}], "usage": usage}
        count.pass_stream(f"data: {json.dumps(event)}\n\n".encode())
    assert count.counts() == (12, 15)
