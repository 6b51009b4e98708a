"""Reads the number of tokens from an engine's answer while it passes. Pure."""

from __future__ import annotations

import contextlib
from typing import Annotated, Final

import msgspec

LINE_BYTES_MAX: Final = 16 << 20
"""A longer line of a stream is passed on unread."""
CHOICES_MAX: Final = 10_000
_Count = Annotated[int, msgspec.Meta(ge=0, le=1 << 32)]


class _Usage(msgspec.Struct):
    """Chat completions name the counts in one way, and the Responses API in another."""

    prompt_tokens: _Count | None = None
    completion_tokens: _Count | None = None
    input_tokens: _Count | None = None
    output_tokens: _Count | None = None
    cache_read_input_tokens: _Count | None = None
    cache_creation_input_tokens: _Count | None = None

    @property
    def all_input_tokens(self) -> int:
        """The Messages API leaves the cached part of a prompt out of ``input_tokens``."""
        cached = (self.cache_read_input_tokens or 0) + (self.cache_creation_input_tokens or 0)
        return self.prompt_tokens or (self.input_tokens or 0) + cached


class _Response(msgspec.Struct):
    usage: _Usage | None = None


class _Choice(msgspec.Struct):
    index: object = 0


class _Answer(msgspec.Struct):
    usage: _Usage | None = None
    choices: list[_Choice] | None = None
    response: _Response | None = None
    message: _Response | str | None = None
    """The first event of a stream of the Messages API counts the input here."""


_decode = msgspec.json.Decoder(_Answer).decode


class TokenCount:
    """The tokens of one answer."""

    def __init__(self, *, hides_usage: bool) -> None:
        """With ``hides_usage``, the client has not asked for the event that has only the counts."""
        self.input_tokens = 0
        self._output_tokens: int | None = None
        self._events = 0
        self._hides_usage = hides_usage
        self._rest = b""
        self._of_choices: dict[str, tuple[int, int]] = {}
        """The last counts that came with each choice."""
        self._totals: tuple[int, int] | None = None
        """The sum of the events that have only counts."""

    @property
    def output_tokens(self) -> int:
        """As the engine has said; for a stream that ended before it did, one for each event."""
        return self._events if self._output_tokens is None else self._output_tokens

    def counts(self) -> tuple[int, int]:
        """Return the input and output tokens so far."""
        return self.input_tokens, self.output_tokens

    def set_counts(self, input_tokens: int, output_tokens: int, /) -> None:
        """Take over the counts of the copy that has read the rest of the stream."""
        self.input_tokens = input_tokens
        if output_tokens != self.output_tokens:
            self._output_tokens = output_tokens

    def read_whole(self, text: bytes) -> bool:
        """Take the counts from an answer or an event, and return whether it has nothing else."""
        with contextlib.suppress(msgspec.DecodeError, UnicodeError, RecursionError):
            answer = _decode(text)
            if isinstance(answer.message, _Response) and answer.message.usage:
                self.input_tokens = answer.message.usage.all_input_tokens
            if usage := answer.usage or (answer.response and answer.response.usage):
                inputs, self._output_tokens = self._summed(usage, answer.choices)
                self.input_tokens = inputs or self.input_tokens
                return answer.choices == []
        return False

    def _summed(self, usage: _Usage, choices: list[_Choice] | None) -> tuple[int, int]:
        """Return the counts of all choices. llama.cpp reports each by itself, and vLLM a total."""
        inputs, outputs = (
            usage.all_input_tokens,
            usage.completion_tokens or usage.output_tokens or 0,
        )
        if choices is None:
            return inputs, outputs
        if not choices:
            before = self._totals or (0, 0)
            self._totals = before[0] + inputs, before[1] + outputs
        elif len(self._of_choices) < CHOICES_MAX:
            self._of_choices[f"{choices[0].index!s:.20}"] = inputs, outputs
        parts = self._of_choices.values()
        return self._totals or (sum(each[0] for each in parts), sum(each[1] for each in parts))

    def pass_stream(self, piece: bytes) -> bytes:
        """Return what goes to the client now of a stream of server-sent events.

        Only the beginning of a line waits, which no client could use. An empty piece is the end.
        """
        is_whole_lines = not self._rest and piece.endswith(b"\n")
        if is_whole_lines and b'"usage"' not in piece and b"[DONE]" not in piece:
            self._events += piece.startswith(b"data:") + piece.count(b"\ndata:")
            return piece
        *lines, self._rest = (self._rest + piece).split(b"\n")
        passed = [line + b"\n" for line in lines if self._passes(line)]
        if not piece or len(self._rest) > LINE_BYTES_MAX:
            passed.append(self._rest)
            self._rest = b""
        return b"".join(passed)

    def _passes(self, line: bytes) -> bool:
        if not line.startswith(b"data:") or line[5:].strip() == b"[DONE]":
            return True
        if b'"usage"' in line and self.read_whole(line[5:]):
            return not self._hides_usage
        self._events += 1
        return True
