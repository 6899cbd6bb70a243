"""Makes the hosts of a lab differ as real machines do: in groups, hard limits, umask and time zone.

Host N has N more groups than the machine, if root makes the lab.  In all else the first host is like the machine.
"""

from __future__ import annotations

import os
import resource
from contextlib import suppress

from omcore.common.credentials import add_groups
from omcore.host.linux import syscalls

_FIRST_GROUP = 60_001
_OF_MEMORY = (resource.RLIMIT_NPROC, resource.RLIMIT_SIGPENDING, resource.RLIMIT_MEMLOCK)
_INSTEAD_OF_UNLIMITED = 1 << 34
_UMASKS = (0o077, 0o002)
_ZONES = ("Asia/Kathmandu", "America/St_Johns")
_LOCAL_TIME = "/etc/localtime"


def vary_process(number: int) -> None:
    """Give this process the groups, limits and umask of a host, as a login there would."""
    with suppress(OSError):  # an ordinary user, or root of a container that lacks these groups
        add_groups(range(_FIRST_GROUP, _FIRST_GROUP + number))
    if number == 1:
        return
    for which in _OF_MEMORY:
        soft, hard = (
            _INSTEAD_OF_UNLIMITED if one == resource.RLIM_INFINITY else one for one in resource.getrlimit(which)
        )
        hard = hard // 2 + hard // (2 * number)
        resource.setrlimit(which, (min(soft, hard), hard))
    os.umask(_UMASKS[number % len(_UMASKS)])


def vary_time_zone(number: int) -> None:
    """Give a host its time zone, if the machine has the files for it.  Called in the host's mount namespace."""
    zone = f"/usr/share/zoneinfo/{_ZONES[number % len(_ZONES)]}"
    if number == 1 or not os.path.exists(zone) or not os.path.lexists(_LOCAL_TIME):
        return
    link = os.open(_LOCAL_TIME, os.O_PATH | os.O_NOFOLLOW)  # by its name, the mount would cover the zone it points to
    try:
        syscalls.mount(zone, f"/proc/self/fd/{link}", "none", syscalls.MS_BIND)
    finally:
        os.close(link)
