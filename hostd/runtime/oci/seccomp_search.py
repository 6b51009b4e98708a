"""Turn the chain of comparisons in a compiled seccomp filter into a binary search. Pure.

libseccomp compiles a list into one comparison for each system call. The kernel analyses a filter
when it is loaded, and with a chain that is a fifth of the processor time of crun's start.

The search is derived by running the filter. The number of a call only meets comparisons with
constants, so all numbers between two neighbouring constants take the same way. The search leads
each such range to where that way ends: at an answer, or at the filter's checks of the arguments.
"""

from __future__ import annotations

import operator
from collections.abc import Sequence
from itertools import groupby
from struct import Struct
from typing import Final, NamedTuple

_INSTRUCTION: Final = Struct("=HBBI")
"""``struct sock_filter`` of linux/filter.h."""
LOAD, JUMP, RETURN = 0x20, 0x05, 0x06
IF_EQUAL, IF_GREATER, IF_AT_LEAST = 0x15, 0x25, 0x35
_COMPARISONS: Final = {IF_EQUAL: operator.eq, IF_GREATER: operator.gt, IF_AT_LEAST: operator.ge}
NUMBER, ARCHITECTURE = 0, 4
"""Offsets in ``struct seccomp_data``."""
_CLASS, _JUMPS = 0x07, 0x05
"""The bits of a code that tell its class, and the class of all jumps."""
_SKIP_MAX: Final = 255
"""Of a conditional jump."""


class Instruction(NamedTuple):
    """One of classic BPF. Jumps count the instructions that they skip."""

    code: int
    if_true: int = 0
    if_false: int = 0
    value: int = 0


def decode(compiled: bytes) -> list[Instruction]:
    """Return the instructions of a filter."""
    return list(map(Instruction._make, _INSTRUCTION.iter_unpack(compiled)))


def encode(program: Sequence[Instruction]) -> bytes:
    """Return a filter as seccomp(2) takes it."""
    return b"".join(_INSTRUCTION.pack(*each) for each in program)


def with_search(compiled: bytes) -> bytes:
    """Return an equivalent filter that loads faster, or the same one if its form is unknown."""
    if len(compiled) % _INSTRUCTION.size or len(program := decode(compiled)) < 3:
        return compiled
    load, check = program[:2]
    if load != Instruction(LOAD, value=ARCHITECTURE) or check.code != IF_EQUAL:
        return compiled
    native, foreign = _successors(program, 1)
    if program[native] != Instruction(LOAD, value=NUMBER):
        return compiled
    constants = {each.value for each in program if each.code in _COMPARISONS}
    firsts = sorted({0, *constants, *(each + 1 for each in constants if each < 0xFFFF_FFFF)})
    ends = {first: _end_of_way(program, native + 1, first) for first in firsts}
    answers = {program[at]: at for at in ends.values() if program[at].code == RETURN}
    ways = groupby(firsts, lambda first: answers.get(program[ends[first]], ends[first]))
    ranges = [(next(same), at) for at, same in ways]
    if 2 * len(ranges) > _SKIP_MAX:
        return compiled
    rest, places = _reachable(program, {foreign, *(at for _, at in ranges)})
    search = _search([(first, places[at]) for first, at in ranges], after=0)
    head = [
        load,
        Instruction(IF_EQUAL, if_true=1, value=check.value),
        Instruction(JUMP, value=1 + len(search) + places[foreign]),
        program[native],
    ]
    return encode([*head, *search, *rest])


def _successors(program: Sequence[Instruction], at: int) -> tuple[int, ...]:
    """Return where a program goes on after an instruction; of a condition, first if it is true."""
    code, if_true, if_false, value = program[at]
    if code == JUMP:
        return (at + 1 + value,)
    if code & _CLASS == _JUMPS:
        return at + 1 + if_true, at + 1 + if_false
    return () if code & _CLASS == RETURN else (at + 1,)


def _end_of_way(program: Sequence[Instruction], at: int, number: int) -> int:
    """Follow the comparisons of a call's number, and return the place of the first other thing."""
    while True:
        code, if_true, if_false, value = program[at]
        if code == JUMP:
            at += 1 + value
        elif code in _COMPARISONS:
            at += 1 + (if_true if _COMPARISONS[code](number, value) else if_false)
        else:
            return at


def _reachable(
    program: Sequence[Instruction], entries: set[int]
) -> tuple[list[Instruction], dict[int, int]]:
    """Return the instructions that can be reached from these places, and each one's new place."""
    reached, places = set(entries), dict[int, int]()
    for at in range(len(program)):  # Jumps only go forward.
        if at in reached:
            places[at] = len(places)
            reached.update(_successors(program, at))
    kept = []
    for at, place in places.items():
        each, skips = program[at], [places[to] - place - 1 for to in _successors(program, at)]
        if each.code == JUMP:
            each = each._replace(value=skips[0])
        elif each.code & _CLASS == _JUMPS:
            each = each._replace(if_true=skips[0], if_false=skips[1])
        kept.append(each)
    return kept, places


def _search(ranges: Sequence[tuple[int, int]], *, after: int) -> list[Instruction]:
    """Return a search that jumps into the instructions which follow it.

    Args:
        ranges: the first number of each range, and its place among those instructions.
        after: how many instructions of the search lie between this part and those.
    """
    if len(ranges) == 1:
        return [Instruction(JUMP, value=after + ranges[0][1])]
    middle = len(ranges) // 2
    upper = _search(ranges[middle:], after=after)
    lower = _search(ranges[:middle], after=after + len(upper))
    return [Instruction(IF_AT_LEAST, if_true=len(lower), value=ranges[middle][0]), *lower, *upper]
