"""The README's first commands, read from the README and typed on a machine."""

from __future__ import annotations

import shlex
import subprocess

from tools.machines.installed import readme_commands
from tools.machines.qemu import Failed, Machine

JOB_S = 900


def follow_readme(first: Machine, second: Machine, user: str) -> str:
    """After `give_installation`, add the second machine and move a job there; returns what `add` printed."""
    _install, *setup, start, migrate, kill = readme_commands(second.name)
    said = first.run(_in_login_shell("cd clone", *setup, "pwd"), user)
    # One shell types all three, because of `$!`.  It has job control, as a person's has, and waits for Enter between.
    script = _in_login_shell(f"cd {said.splitlines()[-1]}", "set -m", start, "read", migrate, "read", kill)
    words = ["timeout", str(JOB_S), *first.logins.words(user), "-Snone", "-tt", script]
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as terminal:
        assert terminal.stdin
        for machine in (first, second):
            _read_until(terminal, machine.name)
            terminal.stdin.write(b"\n")
        rest, _ = terminal.communicate()
    assert terminal.returncode == 0, rest
    return said


def _in_login_shell(*lines: str) -> str:
    return shlex.join(["bash", "-lec", "\n".join(lines)]) + " 2>&1"


def _read_until(terminal: subprocess.Popen[bytes], wanted: str) -> None:
    shown = []
    for line in terminal.stdout or ():
        shown.append(line.decode().strip())
        if shown[-1] == wanted:
            return
    raise Failed(f"the job never printed {wanted}: {shown[-10:]}")
