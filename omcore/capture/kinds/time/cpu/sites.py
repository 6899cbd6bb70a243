"""Recognises the instructions with which glibc reads CPU times on x86-64.  Pure.

Each site is one whole instruction, so that neither a thread nor a signal frame can stand inside a patch.
"""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from omcore.host.linux.call_numbers import X86_64

Read = Callable[[int, int], bytes]  # address, size

FUNCTIONS = "getrusage", "times", "wait4"
_LANDING = bytes.fromhex("f30f1efa")  # endbr64
_LOAD_BYTES, _CALL_BYTES, _CHECK_BYTES = 5, 2, 6
_FOURTH_ARGUMENT = bytes.fromhex("4989ca")  # mov %rcx,%r10
_WAIT4_BYTES, _ALIGNED = 128, 16

# From glibc 2.41 on, wait4() calls a chain of three functions.  These are the ways from their system calls back to it,
# none of which changes %r10, the address of the struct rusage.  ".." is a byte of an address.
_PADDINGS = (  # behind the jump that ends wait3()
    "e9........ 662e0f1f840000000000 0f1f4000",
    f"e9........ 662e0f1f840000000000 {_LANDING.hex()}",
)
_OUTER = "4883ec10 4863d2 4863ff 4531c9 6a3d 4531c0 e8........ 4883c418 c3"
_MIDDLE = "4883ec10 ff742418 e8........ 5a 59 483d00f0ffff 7709 4883c408 c3"
_INNER = (
    {0x43: "e8........ 8b93........ 59 5e 4883f8fc 741a 5b c3", 0x65: "0f05 5b c3"},
    {0x4F: "e8........ 4c8b5c2418 418b93........ 59 5e 4883f8fc 751a", 0x80: "0f05 4883c418 c3"},
)
_INNERMOST_AT, _INNERMOST = 0x2C, "0f05 c3"
_OUTER_CALL, _OUTER_END, _MIDDLE_CALL, _PADDING_BYTES = 18, 23, 8, 14


class Site(msgspec.Struct, frozen=True):
    """An instruction that may become a jump.

    `number`: the call that our code makes instead; 0 behind a wait4(), which waits in the library so that its thread
    can be cancelled.  `back`: where the library continues.  `island`: unused bytes for the jump, if the instruction is
    too short for it.  Our code then executes that instruction first.
    """

    address: int
    size: int
    number: int
    back: int
    island: int = 0


def of_function(name: str, address: int, read: Read) -> list[Site]:
    """Return the sites of one of `FUNCTIONS`; none unless its code is known."""
    code = read(address, _WAIT4_BYTES)
    first = len(_LANDING) * code.startswith(_LANDING)
    call = _call(name)
    if name != "wait4":
        if not code.startswith(call, first):
            return []
        # A thread that is already behind the first instruction comes to the last one, and makes its call again.
        start, back = address + first, address + first + len(call)
        return [
            Site(start, _LOAD_BYTES, X86_64[name], back),
            Site(back - _CHECK_BYTES, _CHECK_BYTES, X86_64[name], back),
        ]
    if _is_chain(outer := address + first, read):
        end = outer + _OUTER_END
        return [Site(end, 4, 0, end + 4, island=outer - _PADDING_BYTES)]
    ends = (address + at + len(call) for at in every(code, call) if code[at - 1] != 0x41)  # that would load %r8d
    return [Site(end - _CHECK_BYTES, _CHECK_BYTES, 0, end) for end in ends]


def functions_in(code: bytes, start: int) -> list[tuple[str, int]]:
    """Return the names and addresses of `FUNCTIONS` in the code of a static program, which may lack symbols."""
    found = []
    for name in FUNCTIONS:
        for at in every(code, _call(name)):
            first = at - at % _ALIGNED
            before = code[first:at].removeprefix(_LANDING)
            if _FOURTH_ARGUMENT in before if name == "wait4" else not before:
                found.append((name, start + first))
    for at in every(code, bytes.fromhex(_OUTER.partition("..")[0])):
        found.append(("wait4", start + at))
    return found


def _call(name: str) -> bytes:
    """Return `mov $NUMBER,%eax; syscall; cmp $-4096,%rax`."""
    return b"\xb8" + X86_64[name].to_bytes(4, "little") + bytes.fromhex("0f05 483d00f0ffff")


def every(code: bytes, wanted: bytes) -> list[int]:
    """Return each offset of `wanted` in `code`."""
    found, at = [], -1
    while (at := code.find(wanted, at + 1)) >= 0:
        found.append(at)
    return found


def _is_chain(outer: int, read: Read) -> bool:
    def has(address: int, pattern: str) -> bool:
        digits = pattern.replace(" ", "")
        real = read(address, len(digits) // 2).hex()
        return len(real) == len(digits) and all(one in (".", other) for one, other in zip(digits, real, strict=True))

    def called(address: int) -> int:
        return address + 5 + int.from_bytes(read(address + 1, 4), "little", signed=True)

    if not (has(outer, _OUTER) and any(has(outer - _PADDING_BYTES - 5, padding) for padding in _PADDINGS)):
        return False
    if not has(middle := called(outer + _OUTER_CALL), _MIDDLE):
        return False
    inner = called(middle + _MIDDLE_CALL)
    return any(
        all(has(inner + at, pattern) for at, pattern in ways.items())
        and has(called(inner + min(ways)) + _INNERMOST_AT, _INNERMOST)
        for ways in _INNER
    )
