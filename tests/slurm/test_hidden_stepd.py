"""`omview batch` in a PID namespace, where it cannot see slurmstepd."""

import subprocess
import sys

import pytest

PROGRAM = "from omview.batch.script_hold import ScriptHold; print(ScriptHold(print).unsure)"


@pytest.mark.slow
@pytest.mark.parametrize(("script", "advised"), [('"$@"; true', True), ('exec "$@"', False)])
def test_exec_is_advised_unless_the_script_has_it(script, advised):
    command = ["unshare", "-Urpf", "--mount-proc", "sh", "-c", script, "sh", sys.executable, "-c", PROGRAM]
    assert subprocess.check_output(command, text=True) == f"{advised}\n"
