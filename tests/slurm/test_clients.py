"""Unmodified workflow tools in a lab, with the recipes of the guide.  `make test-slurm` installs them."""

import csv
import json
import re
import shlex
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.support import slurmkit
from tests.support.lab.making import lab_of_three

ROOT = Path(__file__).parents[2]
CLIENTS = ROOT / "build/clients/bin"
pytestmark = [
    pytest.mark.long,
    pytest.mark.criu,
    pytest.mark.lab,
    pytest.mark.timeout(900),
    pytest.mark.xdist_group("slurm-clients"),
    pytest.mark.skipif(not CLIENTS.exists(), reason="it needs the tools: make test-slurm"),
]
SECONDS = 400

# Task 1 waits for the file `go`, so that it can be moved.  Task 13 fails, and task 99 never ends.
WORK = """#!/bin/sh
first=$(uname -n)
echo $SLURM_JOB_ID >began.$1.new; mv began.$1.new began.$1
[ $1 != 13 ] || { echo unlucky >&2; exit 13; }
[ $1 != 99 ] || exec sleep 900
[ $1 != 1 ] || until [ -e go ]; do sleep 0.2; done
echo $(($1 * $1)) $first $(uname -n)
"""
SIMULATION = """
import subprocess
def simulate(number):
    return subprocess.check_output(["./work", str(number)], text=True).split()
"""
SNAKEFILE = """
rule gather:
    input: expand("part{n}", n=config.get("numbers", [1, 2]))
    output: "result"
    localrule: True
    shell: "cat {input} >{output}"
rule square:
    output: "part{n}"
    shell: "./work {wildcards.n} >{output}"
"""
# Dask learns its own address by connecting a socket to a public one, and has no setting for that.
LOOPBACK = """
import socket
_connect, _instead = socket.socket.connect, {"8.8.8.8": "127.0.0.1", "2001:4860:4860::8888": "::1"}
socket.socket.connect = lambda sock, to: _connect(sock, (_instead[to[0]], *to[1:]) if to[0] in _instead else to)
"""


def recipe(heading):
    """The blocks of code in a section of the guide."""
    section = (ROOT / "docs/guide/workflows.md").read_text().split(f"\n## {heading}\n")[1].split("\n## ")[0]
    return re.findall(r"^```\w+\n(.*?)^```", section, re.M | re.S)


def snakemake(*more):
    return " ".join([recipe("Snakemake")[0].strip(), "--slurm-init-seconds-before-status-checks 3", *more])


@pytest.fixture(scope="module")
def installed(shared):
    for lab in lab_of_three(shared):
        yield lab, f"{CLIENTS}:{slurmkit.install(lab)}"


@pytest.fixture
def sh(installed):
    desk = slurmkit.Desk(*installed)
    for name, text in {"work": WORK, "simulation.py": SIMULATION, "Snakefile": SNAKEFILE}.items():
        desk.write(name, text)
    yield desk
    desk.tidy()


def began(sh, number):
    """Wait for a task, and return the id of its job."""
    return sh.until(lambda: sh.read(f"began.{number}"), SECONDS).strip()


def move_task_1(sh):
    """Return the words that the task must print."""
    nodes = sh.move(began(sh, 1))
    sh("touch go")
    return ["1", *nodes]


def ends(sh, client, status=0):
    assert client.wait(SECONDS) == status, sh.read("log")
    return sh.read("log")


def test_snakemake_runs_as_a_job_and_both_it_and_a_rule_move(sh):
    flow = sh(f"sbatch --parsable -o log --wrap {shlex.quote(snakemake())}")
    began(sh, 1)
    sh.move(flow)
    first = move_task_1(sh)
    sh.becomes(flow, "COMPLETED", seconds=SECONDS)
    assert sh.read("result").split()[:4] == [*first, "4"]


def test_snakemake_reports_a_rule_that_fails(sh):
    log = ends(sh, sh.start(snakemake("--slurm-efficiency-report --config 'numbers=[13]'")), 1)
    assert f"SLURM-job '{began(sh, 13)}' failed, SLURM status is: 'FAILED'" in log
    assert "unlucky" in sh.read(".snakemake/slurm_logs/**/*.log")
    (step,) = csv.DictReader(sh.read("efficiency_report_*.csv").splitlines())
    assert step["RuleName"].startswith("rule_")
    assert min(float(step[name]) for name in ("CPU Efficiency (%)", "MaxRSS_MB")) > 0


@pytest.mark.parametrize("as_job", [False, True])
def test_snakemake_is_one_row_and_its_failed_step_has_its_rule_and_its_output(sh, as_job):
    line = snakemake("--keep-going --config 'numbers=[2,13]'")
    sh(f"! sbatch --wait -J flow -o log --wrap {shlex.quote(line)}" if as_job else f"set -m; ! {line} >log 2>&1")
    number = began(sh, 13)
    step = next(job for job in json.loads(sh("omview jobs -a --json")) if job["name"].endswith(f"-{number}"))
    name = step["workflow"]["name"]
    assert (step["comment"], "snakemake" in step["command"]) == ("rule_square_wildcards_13", True)
    assert name.startswith("flow-" if as_job else "snakemake-")
    listed = sh("omview jobs")
    assert re.search(f"{name} .* 1/2 done, 1 failed", listed)
    assert step["name"] not in listed
    assert "rule_square_wildcards_13 has failed: unlucky" in listed
    assert "rule_square_wildcards_2" in sh(f"omview jobs {name}")
    assert "unlucky" in sh.lab.on("node2", "omview", "logs", step["id"]).stdout


def test_snakemake_cancels_its_jobs_when_it_is_interrupted(sh):
    client = sh.start(f"echo $$ >pid; exec env --default-signal=INT {snakemake('--config numbers=[99]')}")
    job = began(sh, 99)
    sh("kill -INT $(cat pid)")
    ends(sh, client, 1)
    sh.becomes(job, "CANCELLED")


def test_submitit_maps_an_array_of_which_a_task_moves(sh):
    sh.write("client.py", recipe("submitit")[0])
    client = sh.start("python client.py")
    first = move_task_1(sh)
    results = json.loads(ends(sh, client).splitlines()[-1].replace("'", '"'))
    assert (results[0], results[1][0], results[2][0]) == (first, "4", "9")


def test_submitit_as_a_job_sees_a_failure_a_cancel_and_a_requeue(sh):
    sh.write(
        "client.py",
        """
import os, time, submitit
from simulation import simulate

class Counter(submitit.helpers.Checkpointable):
    runs = 0
    def __call__(self):
        self.runs += 1
        if self.runs == 1:
            os.system("scancel --signal USR2 $SLURM_JOB_ID")
            time.sleep(600)
        return self.runs

executor = submitit.AutoExecutor("logs")
executor.update_parameters(timeout_min=60)
failing, endless, counter = executor.submit(simulate, 13), executor.submit(simulate, 99), executor.submit(Counter())
while not os.path.exists("began.99"):
    time.sleep(0.2)
endless.cancel()
while endless.get_info()["State"] == "RUNNING" or not all([job.done(force_check=True) for job in (failing, counter)]):
    time.sleep(1)
print(executor.cluster, "exit status 13" in str(failing.exception()), endless.state, counter.result())
""",
    )
    flow = sh("sbatch --parsable -o log --wrap 'python client.py'")
    sh.becomes(flow, "COMPLETED", seconds=SECONDS)
    assert sh.read("log").splitlines()[-1] == "slurm True CANCELLED 2"


def test_dask_computes_but_its_workers_cannot_move(sh):
    sh.write("sitecustomize.py", LOOPBACK)
    failing = "    print(repr(client.submit(simulate, 13).exception()))\n"
    sh.write("client.py", recipe("Dask")[0] + failing)
    client = sh.start("PYTHONPATH=$PWD python client.py")
    job = began(sh, 1)
    other = "node2" if sh(f"squeue -h -j {job} -o %N") == "node3" else "node3"
    assert "connection" in sh(f"omview migrate $(squeue -h -j {job} -o %Y) {other}", 1)
    sh("touch go")
    log = ends(sh, client)
    assert re.search(r"^\[\['1', .*\['4', .*\['9', .*\nCalledProcessError\(13, ", log, re.M), log
    sh.until(lambda: not sh("squeue -h"))


def test_batchtools_moves_a_job_and_sees_a_failure_and_a_cancel(sh):
    if not shutil.which("Rscript") or subprocess.run(["Rscript", "-e", "library(batchtools)"]).returncode:
        pytest.skip("it needs R's batchtools: make test-slurm")
    sh.write(
        "client.R",
        """
library(batchtools)
registry <- makeRegistry("registry", conf.file = NA)
registry$cluster.functions <- makeClusterFunctionsSlurm("slurm-simple")
work <- function(n) { said <- system(paste("./work", n), intern = TRUE); stopifnot(length(said) > 0); said }
batchMap(work, c(1, 13, 99))
submitJobs(resources = list(walltime = 1200, ncpus = 1, memory = 300))
while (!file.exists("began.99")) Sys.sleep(0.2)
stopifnot(nrow(findRunning(3)) == 1, killJobs(3)$killed, !waitForJobs(1:2, sleep = 1))
cat(loadResult(1), "failed", findErrors()$job.id, "\\n", file = "result")
""",
    )
    flow = sh("sbatch --parsable -o log --wrap 'Rscript client.R'")
    first = move_task_1(sh)
    sh.becomes(flow, "COMPLETED", seconds=SECONDS)
    assert sh.read("result").split() == [*first, "failed", "2"]
    assert sh.state(began(sh, 99)) == "CANCELLED"


def test_a_jupyter_kernel_moves_between_two_cells_and_can_be_interrupted(sh):
    (sh.dir / "kernels/omview").mkdir(parents=True)
    for name, text in zip(("omview-kernel", "kernels/omview/kernel.json"), recipe("A Jupyter kernel"), strict=True):
        sh.write(name, text)
    sh.write(
        "client.py",
        """
import os, subprocess
from jupyter_client.manager import KernelManager

manager = KernelManager(kernel_name="omview", connection_file=os.path.abspath("kernel-1.json"))  # as a server does
manager.start_kernel()
client = manager.client()
client.start_channels()
client.wait_for_ready(90)
def cell(code, seen=lambda text: None):
    texts = []
    def note(message):
        if message["msg_type"] == "stream":
            texts.append(message["content"]["text"])
            seen(texts[-1])
    reply = client.execute_interactive(code, timeout=100, output_hook=note, stop_on_error=False)
    return reply["content"].get("ename") or "".join(texts).strip()

old = cell("import os, time; x = 41; print(os.uname().nodename)")
new = "node2" if old == "node3" else "node3"
subprocess.run(["omview", "migrate", f"kernel-{manager.provisioner.pid}", new], check=True)
stopped = cell("print(end='.', flush=True); time.sleep(600)", lambda _: manager.interrupt_kernel())
print("result:", stopped, cell(f"print(x + 1, os.uname().nodename == {new!r})"))
manager.shutdown_kernel()
""",
    )
    client = sh.start("PATH=$PWD:$PATH JUPYTER_PATH=$PWD JUPYTER_RUNTIME_DIR=$PWD IPYTHONDIR=$PWD python client.py")
    assert "result: KeyboardInterrupt 42 True" in ends(sh, client)
    sh.until(lambda: not sh.lab.living())


def test_psij_sees_a_job_that_moves_a_failure_and_a_cancel(sh):
    sh.write(
        "client.py",
        """
import os, time
from pathlib import Path
from psij import Job, JobExecutor, JobSpec, ResourceSpecV1
from psij.executors.batch.slurm import SlurmExecutorConfig

config = SlurmExecutorConfig(work_directory=Path("psij").absolute(), queue_polling_interval=1)
executor = JobExecutor.get_instance("slurm", config=config)
def submit(number, **more):
    spec = JobSpec("./work", [str(number)], directory=Path.cwd(), stdout_path=Path(f"part{number}").absolute(), **more)
    executor.submit(job := Job(spec))
    return job

jobs = [submit(1), submit(2, launcher="srun", resources=ResourceSpecV1(process_count=1)), submit(13), submit(99)]
while not os.path.exists("began.99"):
    time.sleep(0.2)
jobs[-1].cancel()
print(*(f"{job.wait().state}:{job.status.exit_code}" for job in jobs))
""",
    )
    client = sh.start("python client.py")
    first = move_task_1(sh)
    assert re.fullmatch(r"COMPLETED:0 COMPLETED:0 FAILED:13 CANCELED:\w+\n", ends(sh, client))
    assert sh.read("part[12]").split()[:4] == [*first, "4"]


def test_toil_runs_a_workflow_without_complaints(sh):
    sh.write(
        "client.py",
        """
import os, subprocess
from toil.common import Toil
from toil.job import Job

def square(place, number):
    return subprocess.check_output(["./work", str(number)], cwd=place, text=True).split()[0]

if __name__ == "__main__":
    small = {"cores": 1, "memory": "200M", "disk": "1M"}
    first = Job.wrapFn(square, os.getcwd(), 2, **small)
    options = Job.Runner.getDefaultArgumentParser().parse_args()
    with Toil(options) as toil:
        print("result:", toil.start(first))
""",
    )
    options = "--batchSystem slurm --batchLogsDir $PWD --defaultMemory 200M --defaultDisk 1M --statePollingWait 1"
    sh(f"TOIL_HISTORY=0 python client.py store {options} >log 2>&1 || cat log")
    log = sh.read("log")
    assert "result: 4" in log
    assert not re.search(r"omview does not|error:|Could not retrieve|failed", log), log


def test_parsl_has_a_block_on_each_whole_node(sh):
    sh.write(
        "client.py",
        """
import parsl
from parsl.addresses import address_by_interface
from parsl.config import Config
from parsl.executors import HighThroughputExecutor
from parsl.launchers import SrunLauncher
from parsl.providers import SlurmProvider

@parsl.bash_app
def work(number, stdout):
    return f"./work {number}"

provider = SlurmProvider(init_blocks=3, max_blocks=3, launcher=SrunLauncher())
executor = HighThroughputExecutor(address=address_by_interface("eth0"), provider=provider, max_workers_per_node=1)
with parsl.load(Config(executors=[executor], strategy="none")):
    print([one.result() for one in [work(number, stdout=f"part{number}") for number in (1, 2)]])
""",
    )
    client = sh.start("python client.py")
    sh.until(lambda: sh("squeue -h -t R -o %N | sort | xargs") == "node1 node2 node3", SECONDS)
    sh("touch go")
    assert ends(sh, client).splitlines()[-1] == "[0, 0]"
    assert sh.read("part[12]").split()[::3] == ["1", "4"]
    sh.until(lambda: not sh("squeue -h"))


def test_qtoolkit_pysqa_and_simple_slurm_read_the_queue(sh):
    sh.write(
        "client.py",
        """
import os, sys
from pysqa import QueueAdapter
from qtoolkit.io.slurm import SlurmIO
from qtoolkit.manager import QueueManager
from simple_slurm import Slurm

job, manager, simple = sys.argv[1], QueueManager(SlurmIO()), Slurm()
found = manager.get_job(job)
print(found.name, found.state.value, found.info.cpus, found.info.time_limit)
print(QueueAdapter(queue_type="slurm").get_queue_status().working_directory.tolist() == [os.getcwd()])
simple.squeue.update_squeue()
print(simple.squeue.jobs[int(job)]["NAME"], manager.cancel(job).status.value)
""",
    )
    job = sh("sbatch --parsable -J endless -t 20 --wrap './work 99'")
    began(sh, 99)
    assert sh(f"python client.py {job}") == "endless RUNNING 1 1200\nTrue\nendless SUCCESSFUL"


@pytest.mark.parametrize("kind", ["openmpi", "mpich"])
def test_mpi_runs_on_the_node_of_its_job_before_and_after_a_move(sh, kind):
    if not shutil.which(f"mpicc.{kind}"):
        pytest.skip(f"it needs {kind}: make test-slurm")
    sh.write(
        "sum.c",
        """
#include <mpi.h>
#include <stdio.h>
#include <sys/utsname.h>
int main(void) {
    int rank, sum, one = 1;
    struct utsname node;
    MPI_Init(0, 0);
    MPI_Comm_rank(MPI_COMM_WORLD, &rank);
    MPI_Allreduce(&one, &sum, 1, MPI_INT, MPI_SUM, MPI_COMM_WORLD);
    uname(&node);
    if (!rank) printf("%d %s\\n", sum, node.nodename);
    return MPI_Finalize();
}
""",
    )
    script = f"mpirun.{kind} ./sum >sums && ./work 1 && mpiexec.{kind} ./sum >>sums"
    as_root = "OMPI_ALLOW_RUN_AS_ROOT=1 OMPI_ALLOW_RUN_AS_ROOT_CONFIRM=1"
    job = sh(f"mpicc.{kind} -o sum sum.c; {as_root} sbatch --parsable -n 2 -o log --wrap '{script}'")
    _, old, new = move_task_1(sh)
    sh.becomes(job, "COMPLETED")
    assert sh.read("sums") == f"2 {old}\n2 {new}\n"
