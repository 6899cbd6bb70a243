"""A signal does not fail a trapped call of a debugged process once the shim has taken it."""

import platform
import subprocess
import sys

import pytest

from omcore.host.linux import kernel

PROGRAM = """
import ctypes, os, select, signal, struct, threading
from omcore.host.linux import call_trap, procfs, syscalls
from omcore.host.linux import seccomp
from omcore.shim.trapped import call_filter

libc, main = ctypes.CDLL(None, use_errno=True), threading.get_native_id()
signal.signal(signal.SIGUSR1, lambda *_: None)
code = ctypes.create_string_buffer(call_filter.for_calls(seccomp.NOTIFY, {"rmdir": [[]]}))
syscalls.forbid_new_privileges()
listener = libc.syscall(317, 1, call_filter.LISTENING, struct.pack("HP", len(code) // 8, ctypes.addressof(code)))

def serve():
    select.select([listener], [], [])
    call = call_trap.take(listener)
    syscalls.signal_thread(os.getpid(), main, signal.SIGUSR1)
    while procfs.stat(f"self/task/{main}").state != "D":
        os.sched_yield()
    call.finish()

threading.Thread(target=serve, daemon=True).start()
libc.rmdir(b"/no such directory")
print(os.strerror(ctypes.get_errno()))
"""


@pytest.mark.io
@pytest.mark.skipif(kernel.VERSION < (5, 19) or platform.machine() != "x86_64", reason="no killable wait")
def test_a_signal_does_not_interrupt_a_call_that_the_listener_has_read():
    assert (
        subprocess.check_output([sys.executable, "-c", PROGRAM], text=True, timeout=30) == "No such file or directory\n"
    )
