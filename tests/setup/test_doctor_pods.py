"""The doctor's look at running pods, at privileges and at versions; attack case 43."""

from __future__ import annotations

import asyncio
import os
from pathlib import Path

import pytest

from omcore.common.paths import SHARED_MEMORY, Paths
from omcore.host.criu import Criu
from omcore.setup.local import doctor_pods as doctor
from omcore.setup.local.doctor_security import security_lines
from omcore.types import DoctorLine
from tests.support.engines.kit import Engine, attached, spec

pytestmark = pytest.mark.io


@pytest.mark.slow
@pytest.mark.skipif(not os.access(SHARED_MEMORY, os.W_OK), reason="images need a tmpfs")
async def test_a_running_job_is_looked_at(ash: Engine, monkeypatch: pytest.MonkeyPatch) -> None:
    lines = await asyncio.to_thread(security_lines, ash.places)
    assert [line.text for line in lines if line.subject == "pods"] == ["no job runs here now; ask again when one does"]
    job = await attached(ash.client.run(spec("sleep", "1000")))
    await ash.until(lambda view: any(job.pid for job in view.jobs))
    lines = await asyncio.to_thread(security_lines, ash.places)
    (line,) = (line for line in lines if line.subject == "pods")
    assert (line.level, line.text[:9]) == ("ok", "1 checked")
    assert {"foreign text", "cryptography", "CRIU"} <= {line.subject for line in lines if line.level == "ok"}
    lines = tuple(doctor.pod_lines([("mine", os.getpid())], ash.places))  # this process is in no pod
    assert [line.level for line in lines] == ["bad"]
    assert f"it sees {ash.places.state}" in lines[0].text
    await ash.client.signal(job, 9)


def process(proc: Path, pid: str, status: str, userns: str = "user:[1]", mounts: str = "") -> None:
    """A process as the kernel would show it."""
    place = proc / pid / "ns"
    place.mkdir(parents=True)
    (place / "user").symlink_to(userns)
    (proc / pid / "status").write_text(status)
    (proc / pid / "mountinfo").write_text(mounts)


GOOD = "Name:\tsh\nCapEff:\t0000000000000000\nCapBnd:\t0000000000000000\nNoNewPrivs:\t1\n"
EVIL = GOOD.replace("NoNewPrivs:\t1", "NoNewPrivs:\t0").replace("CapBnd:\t00", "CapBnd:\t01")


def test_an_ordinary_users_pod_must_be_shut_in(tmp_path: Path) -> None:
    state, run = tmp_path / "my state", tmp_path / "run"
    for place in (state, run):
        place.mkdir()
    places = Paths(state, run, tmp_path / "c", tmp_path / "d", tmp_path / "none")
    masks = "".join(
        f"9 8 0:7 / {str(path).replace(' ', chr(92) + '040')} rw - tmpfs {mask} rw\n"
        for path, mask in ((state, doctor.MASK), (run, doctor.HIDDEN))
    )
    proc = tmp_path / "proc"
    process(proc, "self", GOOD)
    process(proc, "7", GOOD, "user:[2]", masks)
    process(proc, "8", EVIL, "user:[1]", masks)
    process(proc, "9", GOOD, "user:[2]", masks.splitlines()[0] + "\n")

    def look(*pids: int) -> list[DoctorLine]:
        return list(doctor.pod_lines([(f"job{pid}", pid) for pid in pids], places, 1000, proc))

    assert [line.level for line in look(7)] == ["ok"]
    (line,) = look(8, 7)
    assert line.level == "bad"
    assert line.text == "job8: no user namespace of its own, no_new_privs is not set, it has capabilities"
    assert look(9)[0].text == f"job9: it sees {run}"
    assert look(99)[0].text.startswith("no job runs here")


@pytest.mark.parametrize(
    ("kind", "uid", "mask", "level"),
    [
        ("user", 1000, 0, "ok"),
        ("user", 1000, 1 << 21, "bad"),
        ("embedded", 1000, 1 << 7, "bad"),
        ("system", 0, 1 << 6 | 1 << 7, "ok"),
        ("system", 0, 1 << 6 | 1 << 7 | 1 << 19 | 1 << 40, "ok"),
        ("system", 0, (1 << 41) - 1, "bad"),
        ("user", 0, (1 << 41) - 1, None),  # another line says that it is root's
    ],
)
def test_an_engine_has_the_privileges_that_are_written_down(
    tmp_path: Path, kind: str, uid: int, mask: int, level: str | None
) -> None:
    """Attack case 43, its first half; that the documented set is enough is tried in `test_system.py`."""
    process(tmp_path, "5", f"CapEff:\t{mask:016x}\n")
    assert [line.level for line in doctor.capability_lines(kind, 5, uid, tmp_path)] == ([level] if level else [])
    assert [line.level for line in doctor.capability_lines(kind, 6, uid, tmp_path)] == ["warn"]


@pytest.mark.parametrize(
    ("version", "level"), [("46.0.7", "bad"), ("47.0.0", "ok"), ("50.0.2", "ok"), ("47.1rc1", "ok")]
)
def test_versions_that_are_too_old_are_bad(version: str, level: str) -> None:
    for criu, other in (
        (None, "ok"),
        (Criu(("criu",), (4, 1, 1)), "bad"),
        (Criu(("criu",), (4, 2)), "ok"),
    ):
        lines = tuple(doctor.part_lines(criu, version))
        assert [line.level for line in lines] == [level, other]
        assert all(line.fix for line in lines if line.level != "ok")


def test_a_cleaner_that_does_not_clean_is_bad(monkeypatch: pytest.MonkeyPatch) -> None:
    assert [line.level for line in doctor.text_lines()] == ["ok"]
    monkeypatch.setattr(doctor, "clean", lambda text, limit: text)
    assert [line.level for line in doctor.text_lines()] == ["bad"]
