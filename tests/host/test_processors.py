"""The rules for different processors, with kinds that this machine need not have."""

import platform
import struct
from pathlib import Path

import pytest

from omcore.host.processor import allowed_processors
from omcore.host.processor.cpuid import this_kind
from omcore.host.processor.environment import prepare
from omcore.host.processor.features import BITS, V3, in_words, named
from omcore.host.processor.kind import ProcessorKind, kind_of
from omcore.host.processor.past_processors import History, history_of
from omcore.preflight.compatibility import compare
from omcore.preflight.processors import ProcessorUse
from omcore.shim.processor.signal_frames import in_layout
from omcore.types import Machine

WIDE = named("AVX512F AVX512VL AVX512BW AVX512DQ AVX512CD XSAVEC ADX PKU")
NEHALEM = ProcessorKind(named("SSE3 SSSE3 SSE4.1 SSE4.2 POPCNT CX16 LAHF"), {})
HASWELL = ProcessorKind(V3, {2: (576, 256)})
BROADWELL = ProcessorKind(V3 | BITS["ADX"], HASWELL.layout)
XEON = ProcessorKind(V3 | WIDE, {2: (576, 256), 5: (1088, 64), 6: (1152, 512), 7: (1664, 1024), 9: (2688, 8)})
ZEN4 = ProcessorKind(
    V3 | WIDE | BITS["SSE4a"], {2: (576, 256), 5: (832, 64), 6: (896, 512), 7: (1408, 1024), 9: (2432, 8)}
)


def travelled(first, *others, mode="auto"):
    history = History(first, mode)
    for kind in others:
        history.arrive(kind)
    return history


def codes(history, dest, **use):
    source, dest = (
        Machine("x86_64", "6.1", "", "", (4, 2), "", (), processor=str(one)) for one in (history.last, dest)
    )
    return [check.code for check in compare(source, dest, ProcessorUse(str(history), **use))]


@pytest.mark.parametrize(
    ("history", "dest", "code"),
    [
        (travelled(XEON), HASWELL, "cpu_lacks"),
        (travelled(XEON, mode="any"), HASWELL, "cpu_differs"),
        (travelled(XEON, mode="own"), HASWELL, "cpu"),
        (travelled(HASWELL, mode="own"), XEON, "cpu"),
        (travelled(HASWELL, XEON), HASWELL, "cpu_differs"),
        (travelled(ZEN4), XEON, "cpu_lacks"),
        (travelled(NEHALEM), XEON, "cpu_one_way"),
        (travelled(NEHALEM, HASWELL), NEHALEM, "cpu"),
        (travelled(XEON, HASWELL), "", "cpu"),
    ],
)
def test_where_a_job_may_go(history, dest, code):
    assert codes(history, dest) == [code]


def test_what_needs_no_measure_also_moves_under_a_sanitizer():
    assert codes(travelled(HASWELL), BROADWELL, untraceable="a 1 is built so") == ["cpu_differs"]
    assert codes(travelled(BROADWELL), HASWELL, untraceable="a 1 is built so") == ["cpu"]
    assert codes(travelled(XEON), HASWELL, avx512="python3 1") == ["cpu"]
    assert codes(travelled(XEON), ZEN4, avx512="python3 1") == ["cpu_differs"]


def test_a_job_that_needs_two_kinds_in_turn_is_let_back_to_each():
    intel = ProcessorKind(XEON.features | BITS["RTM"], XEON.layout)
    history = travelled(intel, ZEN4)
    assert history.fail(0x1000)
    history.arrive(intel)
    assert not any(allowed_processors.may_balance(history, kind) for kind in (ZEN4, HASWELL))
    assert history.fail(0x2000)
    history.waits_at = 0x2000
    allowed_processors.check(History.parse(str(history)), ZEN4)
    assert not history.rescued_by(XEON)


def test_the_stored_form_of_a_history_stays_readable():
    text = "any;0;2000000000,2:576:256 1;1;1000:1;1000"
    history = History.parse(text + ";a later field")
    assert [in_words(kind.features) for kind in history.met] == ["AVX2", "SSE3"]
    assert str(history) == text


@pytest.mark.parametrize("text", ["", "-1", "g", "1,2:576", "1,2:0:8", "1,999:576:8", "1,2:576:99999", "f" * 500, " 1"])
def test_nonsense_is_no_processor(text):
    assert kind_of(text) is None
    assert history_of(f"auto;0;{text};0;;0") is None


def test_the_users_own_tunables_and_variables_are_kept():
    own = "GLIBC_TUNABLES=glibc.cpu.hwcaps=-ERMS,-XSAVEC:glibc.malloc.check=1", "OPENBLAS_CORETYPE=Zen"
    env, history = prepare(own, "common", XEON, [HASWELL, NEHALEM], can_hide=False)
    hwcaps = "-ERMS,-XSAVEC,-AVX512F,-AVX512VL,-AVX512BW,-AVX512DQ,-AVX512CD"
    assert {f"GLIBC_TUNABLES=glibc.malloc.check=1:glibc.cpu.hwcaps={hwcaps}", own[1]} < set(env)
    assert history.shown == V3
    assert prepare(own, "auto", XEON, [ZEN4, NEHALEM], can_hide=True)[0] == own


def test_a_frame_of_intel_becomes_one_of_amd_and_back():
    old = bytearray(2696)
    old[:416], old[576:832], old[1088:] = b"s" * 416, b"y" * 256, b"k" * 64 + b"z" * 512 + b"h" * 1024 + b"p" * 8
    struct.pack_into("<4sIQI28xQ", old, 464, b"SXPF", 2700, 0x2E7, 2696, 0x2E7)
    new = in_layout(bytes(old), XEON, ZEN4)
    assert new[576:] == b"y" * 256 + old[1088:] + b"EXPF"
    assert in_layout(new[:-4], ZEN4, XEON) == old + b"EXPF"
    with pytest.raises(allowed_processors.Unfit, match="AVX-512"):
        in_layout(bytes(old), XEON, HASWELL)


@pytest.mark.skipif(platform.machine() != "x86_64", reason="only x86-64 has CPUID")
def test_cpuid_agrees_with_the_kernel():
    flags = set(Path("/proc/cpuinfo").read_text().split())
    for name in ("AVX", "AVX2", "FMA", "BMI2", "ADX", "AVX512F", "AVX512VL", "SSE4a", "XSAVEC", "GFNI", "RDTSCP"):
        assert bool(this_kind().features & BITS[name]) == (name.lower() in flags), name
