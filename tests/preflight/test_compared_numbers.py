"""Which programs count as comparing device and inode numbers, and that the balancer leaves them alone."""

import contextlib
import os
import shutil
import subprocess
import sys

import pytest

from omcore.errors import OmError
from omcore.preflight.file_numbers import changed_numbers
from omcore.preflight.file_numbers.compared_numbers import compared_paths
from omcore.requests import Migrate
from tests.support.engines.kit import pair
from tests.support.freezekit import once_before_the_dump, waiting
from tests.support.pods.kit import CRIU

pytestmark = pytest.mark.io

FORTRAN = pytest.mark.skipif(not shutil.which("gfortran"), reason="no gfortran")


@contextlib.contextmanager
def started(place, *words):
    """Run a program until its first output."""
    with subprocess.Popen(words, cwd=place, stdin=-1, stdout=-1, pipesize=4096) as process:
        try:
            assert os.read(process.stdout.fileno(), 1)
            yield process
        finally:
            process.kill()


def compared_by(place, *words):
    with started(place, *words) as process:
        return {os.path.relpath(path, place) for path in compared_paths([process.pid])}


def compared_by_python(place, code, python=sys.executable):
    return compared_by(place, python, "-uc", f"import ctypes, os; log = open('log', 'w'); {code}; print(); input()")


@pytest.mark.parametrize("command", ["find", "du -a", "rm -rv", "tar cf -", "chmod -Rv u+w", "grep -rc x"])
def test_tree_walkers_compare_their_directories(tmp_path, command):
    (tmp_path / "top").mkdir()
    for number in range(600):  # their names fill the pipe, so the walk cannot end
        (tmp_path / "top" / f"{number:0250}").touch()
    assert "top" in compared_by(tmp_path, *command.split(), "top")


def test_a_walk_in_python_counts_but_an_open_directory_does_not(tmp_path):
    (tmp_path / "a/b/c").mkdir(parents=True)
    assert compared_by_python(tmp_path, "walk = os.fwalk('a', topdown=False); next(walk)") == {"a/b/c"}
    assert compared_by_python(tmp_path, "os.open('a', 0); data = open('data', 'w+')") == set()


@FORTRAN
@pytest.mark.parametrize("options", [(), ("-static-libgfortran",), ("-static",)])
def test_a_fortran_program_compares_its_units(tmp_path, options):
    (tmp_path / "a.f90").write_text("open(10, file='unit', action='write'); print *; flush(6); read *\nend\n")
    subprocess.run(["gfortran", "-s", *options, "a.f90"], cwd=tmp_path, check=True)
    assert compared_by(tmp_path, "./a.out") == {"unit"}


@FORTRAN
@pytest.mark.parametrize(("statement", "found"), [("open(10, file='unit')", {"unit"}), ("write(0, *) 1", set())])
def test_a_fortran_library_counts_only_for_its_own_files(tmp_path, statement, found):
    (tmp_path / "a.f90").write_text(f"subroutine work\n{statement}\nend\n")
    subprocess.run(["gfortran", "-shared", "-fPIC", "a.f90", "-o", "a.so"], cwd=tmp_path, check=True)
    assert compared_by_python(tmp_path, "ctypes.CDLL('./a.so').work_(); other = open('unit', 'w+')") == found


def test_hdf5_compares_its_files_and_numpy_none(tmp_path):
    if subprocess.run(["python3", "-c", "import h5py"], capture_output=True, check=False).returncode:
        pytest.skip("no h5py")
    code = "import h5py, numpy.linalg; data = open('data', 'w+'); file = h5py.File('results', 'w')"
    assert compared_by_python(tmp_path, code, "python3") == {"results"}


def test_a_program_that_only_reads_an_hdf5_file_does_not_count(tmp_path):
    (tmp_path / "data").write_bytes(b"\x89HDF\r\n\x1a\n")
    assert compared_by_python(tmp_path, "data = open('data')") == set()
    assert compared_by_python(tmp_path, "import fcntl; fcntl.flock(data := open('data'), fcntl.LOCK_SH)") == {"data"}


@pytest.mark.criu
@pytest.mark.skipif(CRIU is None, reason="no CRIU")
@pytest.mark.usefixtures("only_when_asked")
async def test_the_balancer_leaves_a_walk_alone_even_if_it_begins_after_preflight(ash, birch, work, monkeypatch):
    monkeypatch.setattr(changed_numbers, "_is_same", lambda file: False)  # these two nodes have one disk
    await pair(ash, birch)
    (work / "a/b/c").mkdir(parents=True)
    job, step = await waiting(ash, work, "walk = os.fwalk('a', topdown=False)", "next(walk)")
    once_before_the_dump(monkeypatch, step)
    for _ in ("at the freeze", "in preflight"):
        with pytest.raises(OmError, match="inode numbers"):
            await ash.node.jobs.migrator.migrate(Migrate(job.id, "birch"), "balancer")
    await job.do("len(list(walk))")
    assert (await ash.node.jobs.migrator.migrate(Migrate(job.id, "birch"), "balancer")).loss_codes == ()
