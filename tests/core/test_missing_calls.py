"""A Python without pidfds and memory files, as conda builds it."""

import subprocess
import sys

PROGRAM = """
import os, signal
for module, name in ((os, "pidfd_open"), (os, "memfd_create"), (signal, "pidfd_send_signal")):
    vars(module).pop(name, None)
import omcore
print(os.readlink(f"/proc/self/fd/{os.memfd_create('some')}"), flush=True)
try:
    os.pidfd_open(2**30)
except ProcessLookupError:
    signal.pidfd_send_signal(os.pidfd_open(os.getpid()), signal.SIGTERM)
"""


def test_omcore_adds_them() -> None:
    done = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True, check=False)
    assert (done.stdout, done.returncode) == ("/memfd:some (deleted)\n", -15), done.stderr
