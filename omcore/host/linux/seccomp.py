"""Builds seccomp filters from a table of system calls and conditions on their arguments.  Pure."""

from __future__ import annotations

import struct
from collections.abc import Iterable

import msgspec

TRACE, NOTIFY, _ALLOW = 0x7FF00000, 0x7FC00000, 0x7FFF0000
"""What a filter does with a call."""
SET_FILTER = 1
ALL_THREADS, KEEP_SPECULATION, LISTENER, KILLABLE_WAIT = 1 | 16, 4, 8, 32
"""The flags of `SET_FILTER`."""
PROGRAM = struct.Struct("HP")
"""The argument of `SET_FILTER`: see `program`."""
ALL_BITS = 0xFFFFFFFF

_LOAD, _AND, _IF_EQUAL, _IF_ABOVE, _IF_AT_LEAST, _RETURN = 0x20, 0x54, 0x15, 0x25, 0x35, 0x06
_NUMBER_AT, _MACHINE_AT, _ARGUMENTS_AT = 0, 4, 16
_AUDIT_ARCH_X86_64, _NO_CALL = 0xC000003E, 0xFFFFFFFF
_STEP = struct.Struct("HBBI")


class Test(msgspec.Struct, frozen=True):
    """Holds if the low half of an argument, under a mask, lies between two values or is one of them."""

    argument: int
    mask: int
    lowest: int
    highest: int


Condition = list[list[Test]]
"""Holds if all tests of any of its lists do."""
ALWAYS: Condition = [[]]


def within(argument: int, lowest: int, highest: int = ALL_BITS) -> Test:
    """Return the test that an argument lies in a range."""
    return Test(argument, ALL_BITS, lowest, highest)


def equal(argument: int, value: int) -> Test:
    """Return the test that an argument has this value."""
    return within(argument, value, value)


def bits(argument: int, wanted: int, unwanted: int = 0) -> Test:
    """Return the test that an argument has all bits of `wanted`, and none of `unwanted`."""
    return Test(argument, wanted | unwanted, wanted, wanted)


def holds(condition: Condition, arguments: list[int]) -> bool:
    """Return what a filter with this condition decides about a call with these arguments."""
    return any(
        all(test.lowest <= arguments[test.argument] & test.mask <= test.highest for test in tests)
        for tests in condition
    )


def for_any_machine(action: int, rows: dict[int, Condition]) -> bytes:
    """Return a filter that applies `action` to the calls with these numbers, whichever machine they are of."""
    return b"".join((*_rules(rows, action), _return(_ALLOW)))


def for_x86_64(action: int, rows: dict[int, Condition]) -> bytes:
    """Return a filter that applies `action` to these calls of x86-64, and to no others."""
    return b"".join((*_unless_x86_64([]), *_rules(rows, action), _return(_ALLOW)))


def for_x86_64_and_unknown(
    action: int, rows: dict[int, Condition], known: Iterable[range], i386_action: int, i386_rows: dict[int, Condition]
) -> bytes:
    """Return a filter like `for_x86_64` that includes all numbers outside `known`, and has rows for 32-bit calls."""
    steps = [*_unless_x86_64(_rules(i386_rows, i386_action)), *_rules(rows, action)]
    for numbers in known:
        steps += _step(_IF_AT_LEAST, numbers.start, no=2), _step(_IF_AT_LEAST, numbers.stop, yes=1), _return(_ALLOW)
    return b"".join((*steps, _step(_IF_EQUAL, _NO_CALL, no=1), _return(_ALLOW), _return(action)))


def unless_marked(argument: int, mark: int, code: bytes) -> bytes:
    """Return a filter like `code` that allows each call with this value in the upper half of an argument."""
    upper_half = _ARGUMENTS_AT + 8 * argument + 4
    return b"".join((_step(_LOAD, upper_half), _step(_IF_EQUAL, mark, no=1), _return(_ALLOW), code))


def program(code: bytes, address: int) -> bytes:
    """Return the argument of `SET_FILTER` for a filter that is stored at this address."""
    return PROGRAM.pack(len(code) // _STEP.size, address)


def _step(operation: int, value: int, yes: int = 0, no: int = 0) -> bytes:
    """Return an instruction.  A comparison skips `yes` or `no` of those that follow."""
    return _STEP.pack(operation, yes, no, value)


def _return(action: int) -> bytes:
    return _step(_RETURN, action)


def _unless_x86_64(steps: list[bytes]) -> list[bytes]:
    """Return instructions that decide about the calls of other machines by `steps`, or else allow them."""
    foreign = [*steps, _return(_ALLOW)]
    return [_step(_LOAD, _MACHINE_AT), _step(_IF_EQUAL, _AUDIT_ARCH_X86_64, yes=len(foreign)), *foreign]


def _rules(rows: dict[int, Condition], action: int) -> list[bytes]:
    """Return instructions that decide about these calls, and go on with the number of any other."""
    steps = [_step(_LOAD, _NUMBER_AT)]
    for number, cases in rows.items():
        rule = [*(step for tests in cases for step in _if_all(tests, action)), _return(_ALLOW)]
        steps += _step(_IF_EQUAL, number, no=len(rule)), *rule
    return steps


def _if_all(tests: list[Test], action: int) -> list[bytes]:
    """Return instructions that end with `action` if all tests hold, and otherwise go on behind themselves."""
    steps = [_return(action)]
    for test in reversed(tests):
        steps = [
            _step(_LOAD, _ARGUMENTS_AT + 8 * test.argument),
            _step(_AND, test.mask),
            _step(_IF_AT_LEAST, test.lowest, no=len(steps) + 1),
            _step(_IF_ABOVE, test.highest, yes=len(steps)),
            *steps,
        ]
    return steps
