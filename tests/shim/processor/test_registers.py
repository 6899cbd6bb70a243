"""No register is lost on the way to another kind of processor, whether it is in an image or in a signal frame."""

import struct

import pytest

from omcore.capture.protobuf import message
from omcore.capture.tracing import stops
from omcore.host.linux import procfs, ptrace
from omcore.host.processor.allowed_processors import Unfit
from omcore.host.processor.features import BITS
from omcore.host.processor.kind import PKRU, ProcessorKind
from omcore.host.processor.past_processors import History
from omcore.shim.processor import debuggers, registers, signal_frames
from omcore.shim.processor.arrival import ProcessorArrival
from tests.shim.kit import ON_X86, hold, write_image

PLAIN = ProcessorKind(0, {2: (576, 256)})
RICH = ProcessorKind(BITS["AVX512F"], {2: (576, 256), 5: (1088, 64), PKRU: (2688, 8), 17: (2752, 64)})


def core(general=(), floating=(), extended=(), stack=0):
    registers = [(2, message(general)), (3, message([*floating, (13, message(extended))]))]
    return [(2, message(registers)), (5, message([(7, message([(2, stack)])), (13, b"solver")]))]


@pytest.mark.parametrize(
    ("thread", "reason"),
    [
        (core(extended=[(1, 1 << 17)]), "solver 7 uses AMX, which CRIU does not save"),
        (core(extended=[(5, 0), (5, 1)]), "solver 7 uses AVX-512, which the other processor lacks"),
        (core(stack=2048), "solver 7 has a signal stack of 2048 bytes"),
    ],
)
def test_a_thread_that_would_lose_registers_is_refused(image_dir, thread, reason):
    write_image(image_dir, "core-6.img", core(extended=[(2, 1), (5, 0)], stack=8192))
    write_image(image_dir, "core-7.img", thread)
    with pytest.raises(Unfit, match=reason):
        registers.check_images(image_dir, RICH, PLAIN)


@ON_X86
@pytest.mark.parametrize(("general", "control", "which"), [(1, 0, "general"), (0, 1, "SSE control")])
def test_a_copy_must_have_the_registers_of_its_image(space, image_dir, general, control, which):
    pid = hold(space.cat().pid)
    values = struct.unpack("<27Q", ptrace.registers(pid, ptrace.MACHINES["x86_64"]))
    (mxcsr,) = struct.unpack_from("<I", ptrace.xsave_area(pid), 24)

    def check(general, control):
        thread = core(enumerate((values[0] ^ general, *values[1:]), 1), [(7, mxcsr ^ control)])
        write_image(image_dir, f"core-{pid}.img", thread)
        registers.check_copy(image_dir, [pid], PLAIN)

    check(0, 0)
    with pytest.raises(Unfit, match=f"other values in its {which} registers"):
        check(general, control)


def frame(kind, values):
    area = bytearray(kind.frame_bytes)
    struct.pack_into("<Q", area, 512, 3 | sum(1 << component for component in values))
    for component, value in values.items():
        area[kind.layout[component][0]] = value
    return bytes(area)


def test_a_signal_frame_keeps_its_values_in_the_other_layout():
    new = signal_frames.in_layout(frame(RICH, {2: 42, 5: 0, PKRU: 4}), RICH, PLAIN)
    assert (new[512:-4], new[-4:]) == (frame(PLAIN, {2: 42})[512:], b"EXPF")


@pytest.mark.parametrize(
    ("dest", "reason"), [(PLAIN, "uses AVX-512"), (ProcessorKind(0, {5: (4096, 64)}), "too large")]
)
def test_a_signal_frame_that_cannot_be_converted_is_refused(dest, reason):
    with pytest.raises(Unfit, match=reason):
        signal_frames.in_layout(frame(RICH, {5: 1}), RICH, dest)


def test_a_process_without_signal_frames_is_not_touched(space):
    assert signal_frames.convert(space.cat().pid, RICH, PLAIN) == []


def arrival(dest, **saved):
    return ProcessorArrival({"processor": str(History(RICH)), **saved}, dest)


def test_protection_keys_need_a_processor_that_has_them(image_dir):
    arrival(PLAIN, memory={"7": {"mappings": [], "names": [], "process": [[0, 0, 0]]}}).check_images(image_dir)
    with pytest.raises(Unfit, match="protection keys"):
        arrival(PLAIN, memory={"7": {"mappings": [], "names": [], "process": [[2, 0, 0]]}}).check_images(image_dir)


@pytest.fixture
def found(space, monkeypatch):
    """The tasks of a copy that does not stop."""
    monkeypatch.setattr(stops, "wait_until_stopped", lambda _: False)
    return procfs.stats([space.cat().pid])


def test_a_program_of_32_bits_moves_only_where_it_needs_no_tracer(found, image_dir, monkeypatch):
    monkeypatch.setattr(debuggers, "why_untraceable", lambda _: "is a 32-bit program")
    assert arrival(RICH).fit(image_dir, found, verify=True).last == RICH
    with pytest.raises(Unfit, match="is a 32-bit program, so it cannot be traced"):
        arrival(PLAIN).fit(image_dir, found, verify=False)


def test_a_copy_that_does_not_stop_is_not_fitted(found, image_dir):
    with pytest.raises(Unfit, match="cannot be fitted to another processor: it does not stop"):
        arrival(PLAIN).fit(image_dir, found, verify=False)
