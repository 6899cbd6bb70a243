"""The dynamic loader gets room for another processor's registers, and programs that must not be traced are known."""

import io
import os
import struct

import pytest

from omcore.host.linux import procfs
from omcore.host.processor.allowed_processors import Unfit
from omcore.host.processor.kind import ProcessorKind
from omcore.shim.processor import debuggers, instructions, loader

SMALL, LARGE = ProcessorKind(0, {2: (576, 256)}), ProcessorKind(0, {2: (576, 256), 7: (1664, 1024)})
START, SIZE_AT = 0x1000, 0x100
XSAVE = bytes.fromhex("0fae642440")
TAKES_ROOM = bytes.fromhex("4883e4c0 482b25") + struct.pack("<i", SIZE_AT - 11)
KNOWN = TAKES_ROOM + bytes.fromhex("b8 ee000000 31d2") + XSAVE


@pytest.fixture
def widen(monkeypatch):
    """Widen a loader with this code, which has measured 960 bytes, and return its size afterwards."""

    def run(code, source, dest, places=(), name="ld-linux-x86-64.so.2"):
        memory = bytearray(START) + code.ljust(SIZE_AT, b"\0") + struct.pack("<Q", 960)
        mapping = procfs.Mapping(f"{START:x}-{len(memory):x} r-xp 0 08:01 5 /lib/{name}".encode())
        monkeypatch.setattr(procfs, "maps", lambda _: [mapping])
        monkeypatch.setattr(loader, "peek", lambda _, at, size: bytes(memory[at : at + size]))
        monkeypatch.setattr(loader, "poke", lambda _, at, data: memory.__setitem__(slice(at, at + len(data)), data))
        loader.widen(os.getpid(), [*places], source, dest)
        return int.from_bytes(memory[-8:], "little")

    return run


@pytest.mark.parametrize(
    ("code", "source", "dest", "size"),
    [(KNOWN, SMALL, LARGE, 2816), (KNOWN, LARGE, SMALL, 960), (XSAVE, LARGE, SMALL, 960)],
)
def test_the_loaders_room_only_grows(widen, code, source, dest, size):
    assert widen(code, source, dest) == size


@pytest.mark.parametrize(
    ("code", "more", "reason"),
    [
        (XSAVE, {}, "in a way that omview does not know"),
        (KNOWN, {"places": [START + len(TAKES_ROOM)]}, "is just binding a symbol"),
        (KNOWN, {"name": "ntdll.so"}, "uses ntdll.so"),
    ],
)
def test_a_loader_that_cannot_be_widened_is_refused(widen, code, more, reason):
    with pytest.raises(Unfit, match=reason):
        widen(code, SMALL, LARGE, **more)


def test_a_thread_inside_the_loader_is_tried_again(widen):
    widen(KNOWN, SMALL, SMALL)
    loader.check_outside(os.getpid(), [START - 1])
    with pytest.raises(Unfit, match="is just loading a library") as caught:
        loader.check_outside(os.getpid(), [START])
    assert caught.value.transient


@pytest.mark.parametrize(
    ("number", "opcode", "may"),
    [
        (instructions.SIGILL, "62f17c", True),
        (instructions.SIGILL, "0f0b00", False),
        (instructions.SIGSEGV, "0f01d0", True),
        (instructions.SIGSEGV, "62f17c", False),
    ],
)
def test_which_refused_instructions_another_processor_may_run(number, opcode, may):
    assert instructions.may_run_elsewhere(number, bytes.fromhex(opcode)) == may


@pytest.mark.parametrize(
    ("head", "symbols", "why"),
    [
        (b"\x7fELF\2", b"read\0", ""),
        (b"\x7fELF\1", b"read\0", "is a 32-bit program"),
        (b"\x7fELF\2", b"libasan.so.8\0", "is built with a sanitizer"),
        (b"\x7fELF\2", b"read\0ptrace\0", "uses ptrace itself"),
    ],
)
def test_a_program_is_judged_by_its_class_and_its_symbols(space, monkeypatch, head, symbols, why):
    monkeypatch.setattr(debuggers, "_known", {})
    monkeypatch.setattr(debuggers, "open", lambda *_, **__: io.BytesIO(head), raising=False)
    monkeypatch.setattr(debuggers.elf, "names", lambda _: symbols)
    assert debuggers.why_untraceable(space.cat().pid) == why


def test_a_preloaded_sanitizer_counts_too(space):
    pid = space.cat(env=os.environ | {"LD_PRELOAD": "/no/where/libasan.so"}).pid
    assert debuggers.why_untraceable(pid) == "is built with a sanitizer"
