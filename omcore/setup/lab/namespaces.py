"""User namespaces, uptimes and process names for the hosts of a lab."""

from __future__ import annotations

import ctypes

from omcore.common import remedies
from omcore.common.writing import write_setting
from omcore.host.linux import procfs, syscalls

_CAP_NET_ADMIN = 12
_CAP_SYS_ADMIN = 21


def shift_uptime(seconds: int) -> bool:
    """Add to the uptime that the children of this process see; False if the kernel does not allow it."""
    try:
        syscalls.unshare(syscalls.CLONE_NEWTIME)
        write_setting("/proc/self", "timens_offsets", f"monotonic {seconds} 0\nboottime {seconds} 0\n")
    except OSError:  # no time namespaces, or a container whose root may not make them
        return False
    return True


def name_process(name: str, arguments: str = "") -> None:
    """Set the name that top shows for this process (15 bytes at most) and the command line that ps shows."""
    syscalls.set_name(name.encode()[:15])
    own = procfs.stat("self")
    start, end = own.field(48), own.field(49)  # the address range of argv
    room = end - start
    title = f"{name} {arguments}".strip().encode()[: room - 2]
    if start and room > 2:
        # the kernel takes a last byte that is not zero as the sign that the text ends at the first zero
        ctypes.memmove(start, title.ljust(room - 1, b"\0") + b".", room)


def may_administer() -> bool:
    """Return whether this process can create namespaces and network links without a user namespace, as real root."""
    return procfs.is_capable(_CAP_SYS_ADMIN, _CAP_NET_ADMIN)


def why_no_user_namespaces() -> tuple[str, str]:
    """Return a reason and a hint for a machine that refuses user namespaces to ordinary users."""
    if (found := remedies.user_namespaces()) is not None:
        return found
    return "the kernel or this container forbids them", "run the lab as root, or outside the container"
