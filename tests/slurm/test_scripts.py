"""Batch scripts mean the same under the real Slurm and under omview: their output, variables, signals and states.

Each file in scripts/ submits jobs and prints what becomes of them.
"""

import os
import re
import shlex
import shutil
from concurrent.futures import ThreadPoolExecutor
from fnmatch import fnmatch
from pathlib import Path

import pytest

from tests.slurm.lab import CAN_RUN, side_by_side

pytestmark = [
    pytest.mark.long,
    pytest.mark.criu,
    pytest.mark.xdist_group("slurm-scripts"),
    pytest.mark.skipif(not CAN_RUN, reason="it needs root and Slurm: make test-slurm"),
    pytest.mark.skipif(len(os.sched_getaffinity(0)) < 2, reason="two jobs must run at once"),
]
SCRIPTS = Path(__file__).with_name("scripts")
MANUAL = Path(__file__).parents[2] / "docs/reference/slurm.md"
FUNCTIONS = r"""
await() { until "$@"; do sleep 0.2; done; }
job() { rm -f out; sbatch -W -Q -o out --open-mode=append "$@"; grep -v '^srun: \|^slurmstepd' out; }
ended() { await sh -c "! squeue -h -j $1 | grep -q ."; squeue -h -r -t all -j $1 -o %T; }
"""


@pytest.fixture(scope="module")
def printed():
    """Runs a script in a new directory, and returns the lines that it prints under the real Slurm and under ours."""
    with side_by_side(f"scripts{os.getpid()}") as (_, *shells), ThreadPoolExecutor() as pool:

        def run(name, script):
            call = f"timeout 100 sh -c {shlex.quote(FUNCTIONS + script)} || echo status $?"
            whole = f"mkdir {name}; cd {name}; {call}; scancel --user=ana"
            return list(pool.map(lambda shell: shell(whole).splitlines(), shells))

        yield run


@pytest.mark.parametrize("name", sorted(path.stem for path in SCRIPTS.glob("*.sh")))
def test_a_script_prints_the_same(printed, name):
    if name == "mpi" and not (shutil.which("mpirun.openmpi") and shutil.which("mpiexec.mpich")):
        pytest.skip("it needs Open MPI and MPICH: make test-slurm")
    real, ours = printed(name, (SCRIPTS / f"{name}.sh").read_text())
    assert real
    assert not real[-1].startswith("status")
    assert ours == real


@pytest.mark.parametrize(
    ("name", "options", "step"),
    [
        ("plain", "", ""),
        ("array", "-a 3 -c 2 -A lab -J named -p omview", ""),
        ("step", "--ntasks-per-node=2", "srun -n 1 -c 1"),
    ],
)
def test_the_manual_names_each_variable_that_differs(printed, name, options, step):
    same = """sed "s/=$(cat id)$/=ID/; s|$PWD|DIR|; s|$OLDPWD|DIR|" """
    script = f"job --mem-per-cpu=50 {options} --wrap 'echo $SLURM_JOB_ID >id; {step} env' >all; {same} all"
    real, ours = (dict(line.split("=", 1) for line in lines) for lines in printed(f"variables-{name}", script))
    assert "SLURM_JOB_ID" in ours
    listed = re.findall(
        r"`([A-Z][A-Za-z_*]+)`", MANUAL.read_text().split("### Differences from Slurm")[1].split("\n#")[0]
    )
    of_the_lab = "PATH", "TMPDIR", "SINFO_PARTITION", "SLURM_SCRIPT_CONTEXT"
    different = {key: (real.get(key), ours.get(key)) for key in real | ours if real.get(key) != ours.get(key)}
    assert {
        key: one for key, one in different.items() if not any(fnmatch(key, p) for p in (*listed, *of_the_lab))
    } == {}
