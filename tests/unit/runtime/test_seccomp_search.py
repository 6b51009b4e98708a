"""The filter with a binary search answers every call as the filter that it was made from."""

import ctypes
import itertools
import struct
import tempfile

import pytest
from hypothesis import given
from hypothesis import strategies as st

from hostd.runtime.oci import seccomp
from hostd.runtime.oci.seccomp_search import Instruction, decode, encode, with_search

ALLOW, ERRNO = 0x7FFF_0000, 0x0005_0000
OPERATORS = {"NE": 1, "EQ": 4, "GT": 6, "MASKED_EQ": 7}
NUMBERS = [*range(600), 0x3FFF_FFFF, 0x4000_0000, 0x4000_0001, 0xFFFF_FFFE, 0xFFFF_FFFF]
ARGUMENTS = [(a, b, c) for a in (0, 1, 2, 8, 16, 17, 0x2_0000, 0x2000_0000, 1 << 32 | 1)
             for b in (0, 0x2_0000, 0xB701) for c in (0, 9)]  # fmt: skip


def run(program, number, architecture, arguments=(0, 0, 0)):
    """Interpret classic BPF; return the answer, and how many instructions that took."""
    data = struct.pack("=IIQ6Q", number, architecture, 0, *arguments, 0, 0, 0)
    at = loaded = 0
    for steps in itertools.count(1):
        code, if_true, if_false, value = program[at]
        at += 1
        if code == 0x06:
            return value, steps
        if code == 0x20:
            (loaded,) = struct.unpack_from("=I", data, value)
        elif code == 0x54:
            loaded &= value
        elif code == 0x05:
            at += value
        else:
            holds = {0x15: loaded == value, 0x25: loaded > value, 0x35: loaded >= value}
            at += if_true if (holds | {0x45: loaded & value})[code] else if_false
    raise AssertionError


def compiled(profile):
    """Compile a profile with libseccomp, as crun does."""
    library = ctypes.CDLL("libseccomp.so.2")
    library.seccomp_init.restype = ctypes.c_void_p
    rules = seccomp.oci_profile(profile)

    def action(name, number):
        return ctypes.c_uint32(ALLOW if name == "SCMP_ACT_ALLOW" else ERRNO | number)

    default = action(rules["defaultAction"], rules.get("defaultErrnoRet"))
    context = ctypes.c_void_p(library.seccomp_init(default))
    for name in rules["architectures"][1:]:
        short = name.removeprefix("SCMP_ARCH_").lower().encode()
        library.seccomp_arch_add(context, library.seccomp_arch_resolve_name(short))
    for rule in rules["syscalls"]:
        args = [
            struct.pack("=IIQQ", e["index"], OPERATORS[e["op"][9:]], e["value"], e["valueTwo"])
            for e in rule.get("args", ())
        ]
        answer = action(rule["action"], rule.get("errnoRet"))
        for name in rule["names"]:
            number = library.seccomp_syscall_resolve_name(name.encode())
            library.seccomp_rule_add_array(context, answer, number, len(args), b"".join(args))
    with tempfile.TemporaryFile() as file:
        assert library.seccomp_export_bpf(context, file.fileno()) == 0
        library.seccomp_release(context)
        file.seek(0)
        return file.read()


@pytest.mark.parametrize("profile", ["function", "build", "template", "login"])
def test_each_profile_gives_the_same_answers(profile):
    chain = decode(original := compiled(profile))
    search, native = decode(with_search(original)), chain[1].value
    assert search != chain
    for number in NUMBERS:
        for architecture in (native, 0x4000_0003, 0x4000_0028, 0):
            assert run(search, number, architecture)[0] == run(chain, number, architecture)[0]
    names = (b"clone", b"socket", b"socketpair", b"personality", b"unshare", b"setns", b"ioctl")
    numbers = map(ctypes.CDLL("libseccomp.so.2").seccomp_syscall_resolve_name, names)
    for number, arguments in itertools.product(numbers, ARGUMENTS):
        assert run(search, number, native, arguments)[0] == run(chain, number, native, arguments)[0]
    steps = sorted(run(search, number, native)[1] for number in NUMBERS)
    assert steps[-10] <= 14  # All but those whose arguments count.


@st.composite
def programs(draw):
    size, small = draw(st.integers(1, 12)), st.integers(0, 6)
    body, zero = [], st.just(0)
    for left in range(size + 1, 1, -1):
        skip = st.integers(0, left - 1)
        body.append(
            draw(
                st.builds(Instruction, st.sampled_from([0x15, 0x25, 0x35, 0x45]), skip, skip, small)
                | st.builds(Instruction, st.just(0x05), zero, zero, skip)
                | st.builds(Instruction, st.sampled_from([0x06, 0x54]), zero, zero, small)
                | st.builds(Instruction, st.just(0x20), zero, zero, st.sampled_from([0, 4, 16]))
            )
        )
    check = Instruction(0x15, 0, draw(st.integers(0, size + 2)), 3)
    ends = Instruction(0x06, value=7), Instruction(0x06, value=8)
    return [Instruction(0x20, value=4), check, Instruction(0x20), *body, *ends]


@given(programs())
def test_any_filter_gives_the_same_answers(program):
    search = decode(with_search(encode(program)))
    for call in itertools.product([*range(9), 0xFFFF_FFFF], (3, 4), [(0, 0, 0), (5, 0, 0)]):
        assert run(search, *call)[0] == run(program, *call)[0]


@pytest.mark.parametrize("unknown", [b"", b"odd", encode([Instruction(0x06)] * 4)])
def test_a_filter_of_another_form_stays_as_it_is(unknown):
    assert with_search(unknown) == unknown
