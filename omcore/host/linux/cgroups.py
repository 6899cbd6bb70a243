"""Finds the directories of a process's control groups, in version 1, version 2 or both.

/proc/PID/cgroup gives the path of the group within each hierarchy, and the mount table says where the hierarchies are.
The controller name "" stands for version 2, as it does in that file.
"""

from __future__ import annotations

import os

from omcore.host.linux import procfs


class Cgroup:
    """A control group as seen through one mount of its hierarchy.

    In a container the mount may show only a subtree.  For a group outside that subtree `visible` is False, and
    `directory` is only a guess: where the group would be if the mount showed the whole hierarchy.
    """

    __slots__ = ("controllers", "directory", "mount", "version", "visible")

    def __init__(self, controllers: str, path: str, mount: str, mount_root: str) -> None:
        root = mount_root.rstrip("/")
        below = f"{path}/".startswith(f"{root}/")
        self.controllers = frozenset(controllers.split(","))
        self.version = 1 if controllers else 2
        self.mount = mount
        self.visible = below and ".." not in path.split("/")  # ".." leads out of our cgroup namespace
        self.directory = os.path.normpath(f"{mount}/{path.removeprefix(root) if below else path}")

    def upwards(self) -> list[str]:
        """Return the group's directory and its parents up to the mount; only the mount if it has no such directory."""
        found = []
        directory = self.directory if os.path.isdir(self.directory) else self.mount
        while directory.startswith(f"{self.mount}/"):
            found.append(directory)
            directory = os.path.dirname(directory)
        return [*found, self.mount]


def parse_memberships(text: str) -> dict[str, str]:
    """Parse /proc/PID/cgroup into the group's path for each hierarchy, such as {"cpu,cpuacct": "/a", "": "/b"}."""
    rows = (line.split(":", 2) for line in text.split("\n"))
    return {row[1]: row[2] for row in rows if len(row) == 3}


def memberships(of: int | str = "self") -> dict[str, str]:
    """Read and parse /proc/OF/cgroup; raises OSError."""
    return parse_memberships(os.fsdecode(procfs.read(of, "cgroup")))


def mounts() -> list[procfs.Mount]:
    """Return the mounts of control groups.  The others are not parsed, because a host can have thousands."""
    lines = procfs.read("self", "mountinfo").split(b"\n")
    return procfs.parse_mounts(b"\n".join(line for line in lines if b" - cgroup " in line or b" - cgroup2 " in line))


def locate(paths: dict[str, str], mounted: list[procfs.Mount]) -> list[Cgroup]:
    """Combine `memberships` and `mounts` into one group for each mount, in the order of the mount table."""
    return [
        Cgroup(names, path, mount.point, mount.root)
        for mount in mounted
        for names, path in paths.items()
        if (names.split(",")[0] in mount.super_options if names else mount.kind == "cgroup2")
    ]


def group_of(of: int | str, controller: str = "", mounted: list[procfs.Mount] | None = None) -> Cgroup:
    """Return a process's version 1 group for this controller, or else its version 2 group.

    Raises LookupError if that hierarchy is not mounted, and OSError if the process has ended.
    """
    paths = memberships(of)
    names = next((names for names in paths if controller in names.split(",")), "")
    if not (found := locate({names: paths[names]}, mounts() if mounted is None else mounted)):
        raise LookupError(controller)
    return next((group for group in found if group.visible), found[0])
