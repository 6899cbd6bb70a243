"""Yama, which limits whom a user may trace: all of their processes (0), descendants (1), or none (2 and 3)."""

SETTING = "kernel.yama.ptrace_scope"
ANCESTOR = "omview-shell"
"""The name of the two processes that `omview shell` puts above a shell."""


def scope() -> int:
    """Return the machine's setting; 0 on a kernel without Yama."""
    try:
        with open("/proc/sys/kernel/yama/ptrace_scope", "rb") as file:
            return int(file.read())
    except OSError, ValueError:
        return 0
