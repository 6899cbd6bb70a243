"""CPU clocks that cannot be carried are a loss only for a program that reads them."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from omcore.capture.kinds.time.cpu import readers
from omcore.host.linux import procfs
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


def test_a_library_that_a_script_has_loaded_is_evidence(tmp_path, monkeypatch):
    library = tmp_path / "timer.so"
    subprocess.run(
        ["gcc", "-shared", "-fPIC", "-xc", "-o", library, "-"], input=WAITS % "clock()", text=True, check=True
    )
    words = [sys.executable, "-c", f"import ctypes; ctypes.CDLL('{library}'); print(flush=True); open(0).read()"]
    monkeypatch.setattr(findings, "_NOTED_CPU_NS", 0)
    assert losses(words) == []
    monkeypatch.setattr(readers, "_IS_X86", False)
    assert losses(words) == ["clock"]


@pytest.mark.parametrize(("call", "lost"), [("getrusage(0, 0)", ["getrusage"]), ("clock()", []), ("times(0)", [])])
def test_a_function_of_glibc_whose_code_is_unknown_loses_only_its_own_clocks(call, lost, tmp_path, monkeypatch):
    source = "#include <sys/resource.h>\n#include <sys/times.h>\n" + WAITS % call
    subprocess.run(["gcc", "-w", "-xc", "-o", tmp_path / "program", "-"], input=source, text=True, check=True)
    code = Path(next(one.path for one in procfs.maps("self") if one.path.endswith("/libc.so.6"))).read_bytes()
    monkeypatch.setattr(findings, "_NOTED_CPU_NS", 0)
    monkeypatch.setenv("LD_LIBRARY_PATH", str(tmp_path))
    usual, equivalent = bytes.fromhex("b862000000 0f05"), bytes.fromhex("6a62 58 6690 0f05")  # of getrusage()
    (tmp_path / "libc.so.6").write_bytes(code.replace(usual, equivalent))
    assert losses([tmp_path / "program"]) == lost


TIMER = """
#include <sys/resource.h>
#include <sys/wait.h>
#include <unistd.h>
int main(int count, char **words) { struct rusage used; return fork() ? %s < 0 : execvp(words[1], words + 1); }
"""


def test_a_parent_that_times_its_child_is_a_loss(tmp_path):
    for name, call in (("timer", "wait4(-1, 0, 0, &used)"), ("waiter", "wait(0)")):
        subprocess.run(["gcc", "-xc", "-o", tmp_path / name, "-"], input=TIMER % call, text=True, check=True)
    named = []
    for parent in ([tmp_path / "timer"], [tmp_path / "waiter"], ["sh", "-c", '"$@"; true', "-"]):
        words = [*parent, "sh", "-c", "echo $$; read _"]
        with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
            holds = findings.examine(int(process.stdout.readline())).holds
            named += [held.thing.split()[0] for held in holds.get("parent_clock", ())]
    assert named == ["timer"]
