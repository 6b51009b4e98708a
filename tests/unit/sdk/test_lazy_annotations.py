"""From Python 3.14 on, annotations may name what is imported only for type checkers."""

import sys
import types

import pytest

from hostd.errors import InvalidError
from hostd.runner import batch
from hostd.sdk import cls, hints, signatures
from hostd.sdk.entrypoint import parse

SOURCE = """
import hostd

def main(count: int, ratio: float | None = None) -> Frame: ...

def double(values: Tensor, scale: int = 2) -> Tensor: ...

class Model:
    size: int = hostd.parameter(default=1)
    weights: Tensor
"""


@pytest.fixture
def program(monkeypatch):
    module = types.ModuleType("lazy_program")
    monkeypatch.setitem(sys.modules, module.__name__, module)
    exec(SOURCE, vars(module))
    return module


def test_a_command_line_gets_the_types_that_are_defined(program):
    args, kwargs = parse(program.main, ["--count", "3", "--ratio", "0.5"])
    assert (tuple(args), kwargs) == ((), {"count": 3, "ratio": 0.5})


def test_a_function_is_described_and_called(program):
    assert "scale" in signatures._signature(program.double, hints.hints_of(program.double))["text"]
    given = hints.arguments_of(program.double, [[1]], {"scale": 3}, is_batched=False)
    assert given == (([1], 3), {})
    assert batch._bound(program.double, [(7, ([1],), {})]) == [(7, (), {"values": [1], "scale": 2})]  # fmt: skip


def test_a_parameter_of_a_class_is_still_checked(program):
    cls._check_types(program.Model, {"size": 2})
    with pytest.raises(InvalidError, match="size"):
        cls._check_types(program.Model, {"size": "large"})
