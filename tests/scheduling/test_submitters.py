"""A command that a person types has no submitter, and the commands of one program have the same."""

import os
import pty
import shlex
import subprocess
import sys

import pytest

pytestmark = [pytest.mark.io, pytest.mark.long]

ASK = """
import os
from omcore.scheduling.submitters import of_process
found = of_process(os.getpid(), "home", 1)
print(found.name if found else "typed", file=open("seen", "a"))
"""


def test_only_a_program_that_calls_sbatch_is_a_submitter(tmp_path):
    (tmp_path / "ask.py").write_text(ASK)
    ask = f"{shlex.quote(sys.executable)} ask.py"
    (tmp_path / "flow").write_text(f"#!/bin/sh\necho $$ >pid\n{ask}\nsh -c '{ask}; true'\n")
    (tmp_path / "flow").chmod(0o755)
    ours, theirs = pty.openpty()
    shell = ["setsid", "--ctty", "--wait", "bash", "--norc", "-i"]
    with subprocess.Popen(shell, stdin=theirs, stdout=theirs, stderr=theirs, cwd=tmp_path) as bash:
        os.write(ours, f"unset HISTFILE\n{ask}\nid=$({ask}; true)\necho | ./flow\nexit\n".encode())
        bash.wait(60)
    os.close(ours)
    os.close(theirs)
    flow = f"flow-{(tmp_path / 'pid').read_text().strip()}"
    assert (tmp_path / "seen").read_text().split() == ["typed", "typed", flow, flow]


def test_a_program_whose_group_is_led_from_outside_its_namespace_is_a_submitter_and_the_init_is_none(tmp_path):
    (tmp_path / "ask.py").write_text(ASK)
    ask = f"{shlex.quote(sys.executable)} ask.py"
    (tmp_path / "flow").write_text(f"#!/bin/sh\n{ask}\ntrue\n")
    (tmp_path / "flow").chmod(0o755)
    subprocess.run(["unshare", "-rpf", "--mount-proc", "sh", "-c", f"./flow; {ask}; true"], cwd=tmp_path, check=True)
    assert (tmp_path / "seen").read_text().split() == ["flow-2", "typed"]
