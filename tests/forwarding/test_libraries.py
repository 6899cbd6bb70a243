"""The pools that people really use.  `make test-all` installs them."""

import importlib.util
import shutil
import sys

import pytest

from omcore.errors import NotMovable
from tests.support.debians_python import DEBIANS, needs
from tests.support.engines.kit import meet
from tests.support.waiting import until
from tests.support.workers.kit import MARKS, PROGRAMS, job

pytestmark = [*MARKS, pytest.mark.long, pytest.mark.shares_engines]


@pytest.mark.parametrize("name", ["joblib_arrays", "cross_validation"])
async def test_joblib(root, ash, birch, cedar, name):
    needs("sklearn")
    await meet(ash, birch, cedar)
    async with job(ash, root, DEBIANS, "-u", str(PROGRAMS / "libraries.py"), name) as made:
        for pid, node in zip(await made.workers(2), ("birch", "cedar"), strict=True):
            await made.send(pid, node)
            await made.works_away(pid)
        assert await made.end() == (0, ["exact"])


@pytest.mark.parametrize("name", ["tqdm", "R"])
async def test_a_pool_for_one_call(root, ash, birch, name):
    if name == "tqdm":
        needs("tqdm")
    elif not shutil.which("Rscript"):
        pytest.skip("there is no R")
    words = (
        (DEBIANS, "-u", str(PROGRAMS / "libraries.py"), "process_map")
        if name == "tqdm"
        else ("Rscript", str(PROGRAMS / "forks.R"))
    )
    await meet(ash, birch)
    async with job(ash, root, *words) as made:
        for pid in await made.workers(2):
            await made.send(pid, "birch")
        assert await made.end() == (0, ["exact"])
        assert "away" in made.said
        assert "here" not in made.said


@pytest.mark.skipif(importlib.util.find_spec("xdist") is None, reason="there is no pytest-xdist")
async def test_pytest_xdist(root, ash, birch, monkeypatch):
    monkeypatch.delenv("PYTEST_ADDOPTS", raising=False)  # The job would inherit it and print another last line.
    await meet(ash, birch)
    words = "-m", "pytest", "-q", "-n2", "-c/dev/null", "--noconftest", "-pno:cacheprovider", f"--basetemp={root}/temp"
    async with job(ash, root, sys.executable, *words, str(PROGRAMS / "suite.py")) as made:
        await until(lambda: len(list(made.place.glob("worker-*"))) == 2 or made.listening.done())
        for name in list(made.place.glob("worker-*")):
            await made.send(int(name.name.removeprefix("worker-")), "birch")
        status, rest = await made.end()
    assert (status, rest[-1].split()[:2]) == (0, ["20", "passed"])


@pytest.mark.parametrize(("name", "module"), [("data_loader", "torch"), ("mpi", "mpi4py")])
async def test_what_cannot_leave_is_refused_unharmed(root, ash, birch, name, module):
    needs(module)
    await meet(ash, birch)
    mpirun = ["mpirun", "--allow-run-as-root", "--oversubscribe", "--mca", "btl", "self,vader", "-n", "2"]
    async with job(ash, root, *mpirun * (name == "mpi"), DEBIANS, "-u", str(PROGRAMS / "libraries.py"), name) as made:
        with pytest.raises(NotMovable, match=r"cannot leave its job: .*(PyTorch|memory|listens|socket|/dev/pts)"):
            await made.send(*await made.workers(), "birch")
        assert await made.end() == (0, ["exact"])
