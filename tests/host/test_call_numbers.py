"""The tables of system calls agree with the kernel's headers."""

import re
import shutil
import subprocess

import pytest

from omcore.common import missing_calls
from omcore.host.linux.call_numbers import AARCH64, X86_64, X86_64_RANGES
from omcore.shim.trapped.table import TRAPPED

_INSERTED_LATER = {"uretprobe", "uprobe"}  # newer than calls with higher numbers


def numbers_in_headers(machine):
    compiler = shutil.which(f"{machine}-linux-gnu-gcc") or pytest.skip(f"no compiler for {machine}")
    done = subprocess.run([compiler, "-E", "-dM", "-"], input="#include <asm/unistd.h>", capture_output=True, text=True)
    if done.returncode:
        pytest.skip(f"no kernel headers for {machine}")
    macros = dict(re.findall(r"#define (__NR\w+) (\w+)", done.stdout))
    macros.pop("__NR_syscalls", None)
    return {
        name.removeprefix("__NR_"): int(macros.get(value, value))
        for name, value in macros.items()
        if name.startswith("__NR_")
    }


@pytest.mark.parametrize(("machine", "table"), [("x86_64", X86_64), ("aarch64", AARCH64)], ids=["x86_64", "aarch64"])
def test_each_number_is_that_of_the_headers(machine, table):
    known = numbers_in_headers(machine)
    newest = max(known.values())
    ours = {name: number for name, number in table.items() if number <= newest and name not in _INSERTED_LATER}
    assert ours == {name: known.get(name) for name in ours}


def test_the_table_of_x86_64_has_every_call_of_the_headers():
    known = numbers_in_headers("x86_64")
    assert known.items() - X86_64.items() == set()
    assert TRAPPED.keys() <= known.keys()
    assert [number for run in X86_64_RANGES for number in run] == list(X86_64.values())


def test_the_layer_below_the_table_has_the_same_numbers():
    assert X86_64["pidfd_open"] == missing_calls._PIDFD_OPEN
    assert X86_64["pidfd_send_signal"] == missing_calls._PIDFD_SEND_SIGNAL
