"""The same calls print the same under the real Slurm and under omview.

The lab's Slurm has no accounting database, so its `sacct` reads the log of completed jobs, which has fewer fields.
"""

import os
import re

import pytest

from tests.slurm.lab import CAN_RUN, side_by_side
from tests.support.waiting import wait_for

pytestmark = [
    pytest.mark.long,
    pytest.mark.criu,
    pytest.mark.xdist_group("slurm-formats"),
    pytest.mark.skipif(not CAN_RUN, reason="it needs root and Slurm: make test-slurm"),
    pytest.mark.skipif(len(os.sched_getaffinity(0)) < 2, reason="two jobs must run at once"),
]

# The long array comes last, because Slurm numbers its tasks only when they start.
JOBS = r"""
printf '#!/bin/sh\n#SBATCH -J "a#b" -n 2 # why\n#SBATCH --mem-per-cpu=50\nenv | sort >env; srun -l echo "$@"\n' >job
sbatch --wait -t 1 -c 1 -o 'out-%j-%4j-%x-%u-%N-%a-%%-%q' job a 'b c'
sbatch --parsable -W -t 2-0 --mem 1G -J fails --wrap 'exit 3' || echo $?
sbatch -t 90 --mem 100 -J a_long_name_of_a_job --wrap 'sleep 900'
sbatch -t 1:01 --mem 100 -d afterok:3 --wrap true
sbatch -t 5 --mem 100 -d afterok:3 -J cancelled --wrap true; scancel 5
sbatch -t 5 --mem 100 -a 4 -o 'out-%A-%3a' --wrap 'env | grep ^SLURM_ARRAY | sort; sleep 900'
sbatch -t 5 --mem 100 -d afterok:3 -a 1-3,5 --wrap true
"""
VARIABLES = """JOB_ID JOBID JOB_NAME JOB_USER JOB_PARTITION JOB_NUM_NODES NNODES NODEID
PROCID LOCALID NTASKS NPROCS TASKS_PER_NODE CPUS_PER_TASK CPUS_ON_NODE JOB_CPUS_PER_NODE MEM_PER_CPU SUBMIT_HOST"""
CALLS = [
    "squeue",
    "squeue -r",
    "squeue -l",
    "squeue -t all -o '%i|%F|%K|%j|%t|%T|%N|%R|%l|%D|%C|%u|%P|%V'",
    "squeue -t PD,R,CD,F -o '%i %r'",
    "squeue -j 3,4 -o '%A|%B|%m|%S|%5j|%.5j|%12i|{%.3T}'",
    "squeue --noheader -o '%i %t' -t all -u ana",
    "squeue --user=ana --states=PD,CF,RF,RH,RQ,SE --noheader --format=%i -r",
    "squeue --format='%i|%T' --states=all --noheader --name fails",
    "squeue -h -j 3 -o '%T %B'",
    "squeue -j 7_2",
    "squeue -j 1",
    "squeue -j 998,999",
    "squeue -j 999 2>&1 | grep -o 'slurm_load_jobs.*'",
    "sacct -j 1,2 -o JobID,JobName,Partition,Account,AllocCPUS,State,ExitCode",
    "sacct -j 1,2 -o jobidraw,state%20,nodelist,elapsed,start,end,submit,ncpus,nnodes,jobname%-6",
    "sacct -j 1,2 -o JobID,State,NodeList --parsable2",
    "sacct -j 1,2,5 -X -p -n --format=JobIdRaw,State",
    "sacct -j 999 -o user,timelimit,reason,reqmem,elapsedraw,cluster",
    "sinfo -o %P",
    "sinfo -o '%R %a %l %D %N %n'",
    "sinfo | head -1",
    "scontrol show hostnames 'a[08-10],b'",
    "scontrol show config | grep -E '^(MinJobAge|KillWait)'",
    "scancel 1 999; echo $?",
    "ls out-* slurm-*; sort out-*",
    f"grep -E '^SLURM_({'|'.join(VARIABLES.split())})=' env",
]


def timeless(text):
    """Replace the digits of dates and of times that have passed."""
    clocks = r"\d{4}-\d\d-\d\dT[\d:]{8}|\w{3} \w{3} \d\d [\d:]{8} \d{4}|\b00:00:\d\d|(?<= )[01]:\d\d\b"
    return re.sub(clocks, lambda found: re.sub(r"\d", "0", found[0]), text)


@pytest.fixture(scope="module")
def both():
    """For the real Slurm and for ours: a shell, and what it has printed for the submissions."""
    with side_by_side(f"formats{os.getpid()}") as (site, real, ours):
        printed = [shell(JOBS) for shell in (real, ours)]
        for shell in (real, ours):
            wait_for(lambda shell=shell: "TASK_STEP" in shell("cat out-6-* || :"), 120)
        wait_for(lambda: "None" not in real("squeue -h -t PD -o %r"), 120)
        site.root("chown ana /srv/completed")
        yield real, ours, printed


def test_sbatch_prints_the_same(both):
    assert both[2][1] == both[2][0]


@pytest.mark.parametrize("call", CALLS)
def test_a_call_prints_the_same(both, call):
    real, ours = (timeless(shell(call)).splitlines() for shell in both[:2])
    assert real
    if call.startswith("squeue"):  # Slurm orders its lines by priority
        real, ours = sorted(real), sorted(ours)
    assert ours == real
