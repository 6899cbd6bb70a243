"""Finding control groups, with samples of version 1, version 2, both together, and containers."""

from pathlib import Path

import pytest

from omcore.host.linux import cgroups, procfs
from omcore.pods.control import guest_limits
from omcore.users.cgroups import of_process

V1 = "2 1 0:2 / /cg/cpu rw shared:9 - cgroup cgroup rw,cpu,cpuacct\n3 1 0:3 / /cg/set rw - cgroup cgroup rw,cpuset\n"
V2 = "4 1 0:4 / /cg/two rw - cgroup2 cgroup2 rw,nsdelegate\n"
SUBTREE = V2.replace(" / /cg/two", " /docker/7 /in")


@pytest.fixture
def machine(monkeypatch):
    def show(mounts, own, other=""):
        files = {("self", "mountinfo"): mounts, ("self", "cgroup"): own, (7, "cgroup"): other}
        monkeypatch.setattr(procfs, "read", lambda *file: files[file].encode())

    return show


@pytest.mark.parametrize(
    ("mounts", "own", "directory", "version"),
    [
        pytest.param(V1, "2:cpuset:/b\n1:cpu,cpuacct:/a\n", "/cg/cpu/a", 1, id="v1"),
        pytest.param(V2, "0::/a/b:c\n", "/cg/two/a/b:c", 2, id="v2"),
        pytest.param(V2 + V1, "1:cpu,cpuacct:/a\n0::/b\n", "/cg/cpu/a", 1, id="hybrid"),
        pytest.param(V2, "0::/\n", "/cg/two", 2, id="container with a cgroup namespace"),
        pytest.param(SUBTREE, "0::/docker/7/a\n", "/in/a", 2, id="container that mounts a subtree"),
        pytest.param(SUBTREE + V2, "0::/docker/77\n", "/cg/two/docker/77", 2, id="second mount"),
        pytest.param(V2.replace("two", r"t\040o"), "0::/a\n", "/cg/t o/a", 2, id="space"),
    ],
)
def test_the_group_of_a_controller_is_found(machine, mounts, own, directory, version):
    machine(mounts, own)
    assert guest_limits.group_of("cpu") == (Path(directory), version)


@pytest.mark.parametrize(("mounts", "own"), [(V2, "1:cpu:/\n0::/\n"), (V1, "0::/\n"), ("", "")])
def test_a_hierarchy_that_is_not_mounted_has_no_group(machine, mounts, own):
    machine(mounts, own)
    with pytest.raises(LookupError):
        cgroups.group_of("self", "cpu")


def test_a_job_joins_only_visible_groups_that_differ_from_the_engines(machine):
    machine(V1 + V2, "2:cpuset:/\n1:cpu,cpuacct:/\n0::/\n", "2:cpuset:/\n1:cpu,cpuacct:/a\n0::/../b\n")
    assert of_process(7) == ("/cg/cpu/a",)
