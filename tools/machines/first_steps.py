"""The README's first commands, read from the README and typed on a machine."""

from __future__ import annotations

import shlex
import subprocess

from tools.machines.installed import readme_commands
from tools.machines.qemu import Failed, Machine

JOB_S = 900


def follow_readme(first: Machine, second: Machine, user: str) -> str:
    """After `give_installation`, add the second machine and move a job there; returns what `add` printed."""
    _install, *setup, run, migrate = readme_commands(second.name)
    said = first.run(_in_login_shell("cd clone", *setup, "pwd"), user)
    # A shared connection would give the terminal the modes of our pipe, in which Ctrl-C sends no signal.
    words = [*first.logins.words(user), "-Snone", "-tt", _in_login_shell(f"cd {said.splitlines()[-1]}", run)]
    with subprocess.Popen(["timeout", str(JOB_S), *words], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as terminal:
        try:
            _read_until(terminal, first.name)
            first.run(_in_login_shell(migrate), user)
            _read_until(terminal, second.name)
        finally:
            terminal.communicate(b"\x03")
    assert terminal.returncode != 124, "Ctrl-C did not end the job"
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
