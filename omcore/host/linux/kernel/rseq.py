"""Restartable sequences, which glibc registers for every thread from version 2.35 on.

Before Linux 5.13 nobody can read such a registration, so CRIU cannot save the thread.  glibc uses it only to speed up
sched_getcpu(), and can be told to do without.
"""

from __future__ import annotations

from omcore.host.linux import kernel

READABLE_FROM = (5, 13)
_TUNABLES, _OFF = b"GLIBC_TUNABLES", b"glibc.pthread.rseq=0"


def can_be_saved() -> bool:
    """Return whether this kernel lets CRIU save a thread that has registered a restartable sequence."""
    return kernel.VERSION >= READABLE_FROM


def switch_off(environment: dict[bytes, bytes]) -> None:
    """Tell glibc in this environment to register none.  A setting of the user comes later, and so wins."""
    own = environment.get(_TUNABLES, b"")
    if _OFF not in own.split(b":"):
        environment[_TUNABLES] = b":".join(filter(None, (_OFF, own)))
