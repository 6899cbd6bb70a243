"""A service may be in other namespaces than the machine's programs: those are no container's all the same."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator

import pytest

from omcore.preflight.survey import NAMESPACES, look_at, machine_spaces

pytestmark = [
    pytest.mark.io,
    pytest.mark.skipif(os.geteuid() != 0, reason="only root makes a mount namespace and no other"),
]


@pytest.fixture
def elsewhere() -> Iterator[int]:
    """A program in another mount namespace than ours."""
    command = ["unshare", "--mount", "sh", "-c", "echo; exec sleep 1000"]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as program:
        assert program.stdout is not None
        program.stdout.readline()
        yield program.pid
        program.kill()


def test_a_program_of_the_machine_is_not_taken_for_a_containers(elsewhere: int) -> None:
    machine = {kind: os.readlink(f"/proc/{elsewhere}/ns/{kind}") for kind in NAMESPACES}
    found = look_at(elsewhere, machine)
    assert (found.foreign, found.apart) == ((), ("mnt",))


def test_a_program_of_neither_the_machine_nor_ours_is_a_containers(elsewhere: int) -> None:
    for machine in (None, {"mnt": "mnt:[1]"}):
        found = look_at(elsewhere, machine)
        assert (found.foreign, found.apart) == (("mnt",), ())


def test_who_may_not_know_the_machines_namespaces_goes_by_his_own(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(path: str) -> str:
        raise PermissionError(path)

    monkeypatch.setattr(os, "readlink", refuse)
    assert machine_spaces() == {}
