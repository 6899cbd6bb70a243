"""CPU clocks that cannot be carried are a loss only for a program that reads them."""

import shutil
import subprocess
import sys

import pytest

from omcore.capture.kinds.time.cpu import readers
from omcore.preflight import findings
from tests.shim.kit import ON_X86

pytestmark = [pytest.mark.io, pytest.mark.skipif(not shutil.which("gcc"), reason="no compiler"), ON_X86]
WAITS = '#include <stdio.h>\n#include <time.h>\nint main(void) { puts(""); fflush(stdout); return getchar() + %s; }\n'
GO_NOTE = r'asm(".pushsection .note.go.buildid, \"a\", @note; .long 4, 0, 4; .ascii \"Go\\0\\0\"; .popsection");'


def losses(words):
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        process.stdout.readline()
        return [held.thing for held in findings.examine(process.pid).holds.get("cpu_clock", ())]


@pytest.mark.parametrize(
    ("source", "is_patched", "lost"),
    [
        (WAITS % "clock()", True, []),
        (WAITS % "clock()", False, ["clock"]),
        (WAITS % "0", False, []),
        (WAITS % "0" + GO_NOTE, True, []),
        (WAITS % "0" + GO_NOTE + 'char name[] = "syscall.Getrusage";', True, ["syscall.Getrusage"]),
    ],
    ids=["carried", "not carried", "not read", "go", "go that reads"],
)
def test_a_loss_needs_evidence(source, is_patched, lost, tmp_path, monkeypatch):
    subprocess.run(["gcc", "-x", "c", "-o", tmp_path / "program", "-"], input=source, text=True, check=True)
    monkeypatch.setattr(readers, "_IS_X86", is_patched)
    assert losses([tmp_path / "program"]) == [], "it has no CPU time to lose"
    monkeypatch.setattr(findings, "_NOTED_CPU_NS", 0)
    assert losses([tmp_path / "program"]) == lost


def test_an_interpreter_is_no_evidence(monkeypatch):
    monkeypatch.setattr(readers, "_IS_X86", False)
    monkeypatch.setattr(findings, "_NOTED_CPU_NS", 0)
    assert losses([sys.executable, "-c", "print(flush=True); open(0).read()"]) == []
