"""The calls that workflow tools make, replayed against real engines.  test_clients.py runs the tools themselves."""

import re

import pytest

from tests.support import slurmkit
from tests.support.lab.making import lab_of_three

pytestmark = [pytest.mark.criu, pytest.mark.lab, pytest.mark.slow, pytest.mark.xdist_group("slurm-calls")]
long = pytest.mark.long
GATE = "until [ -e go ]; do sleep 0.1; done"


@pytest.fixture(scope="module")
def installed(shared):
    for lab in lab_of_three(shared):
        yield lab, slurmkit.install(lab)


@pytest.fixture
def sh(installed):
    yield (desk := slurmkit.Desk(*installed))
    desk.tidy()


def test_snakemake(sh):
    assert sh("sinfo -o %P") == "PARTITION\nomview*"
    assert re.search(r"^MinJobAge += \d+ sec$", sh("scontrol show config"), re.M)
    assert not sh('sacct -nu "$USER" -o Account%256').strip()
    sbatch = "sbatch --parsable --job-name run-1 --output logs/%j.log --export=ALL --comment rule_a -p omview -t 20"
    sbatch += f" --mem 100 --ntasks=1 --cpus-per-task=1 -D {sh.dir} --wrap="
    good = sh(f"mkdir logs; {sbatch}'srun -n1 --cpu-bind=q --cpus-per-task=1 --nodes=1 printenv SLURM_JOB_ID'")
    bad = sh(f"{sbatch}'srun -n1 false'")
    poll = "sacct -X --parsable2 --clusters all --noheader --format=JobIdRaw,State --endtime now --name run-1"
    sh.until(lambda: sh(f"{poll} --starttime $(date -d -2days +%FT%H:00)") == f"{good}|COMPLETED\n{bad}|FAILED")
    assert sh("squeue --format='%i|%T' --states=all --noheader --name run-1") == f"{good}|COMPLETED\n{bad}|FAILED"
    assert sh(f"sacct -j {bad}.0 --format=Reason --noheader; scancel {good} {bad} 999999 --clusters=all") == ""
    assert sh.read(f"logs/{good}.log") == f"{good}\n"
    use = sh("sacct --name=run-1 --parsable2 --noheader --format=JobID,TotalCPU,MaxRSS,ReqMem")
    ids = good, f"{good}.0", bad, f"{bad}.0"
    assert re.fullmatch("\n".join(rf"{one}\|00:\d\d\.\d{{3}}\|[1-9]\d+K\|100M" for one in ids), use)
    assert sh(f"sacct -nPo JobID,MaxRSS -j {good}.batch").split("|")[0] == f"{good}.batch"


def test_nextflow_with_a_job_that_moves_and_one_that_is_cancelled(sh):
    def submit(number):
        options = f"-J nf-square_({number})", f"-o {sh.dir}/part{number}", "--no-requeue", "--signal B:USR2@30"
        lines = "".join(f"#SBATCH {option}\n" for option in (*options, "-c 1", "-t 00:20:00", "--mem 100M"))
        sh.write(".command.run", f"#!/bin/bash\n{lines}uname -n\n{GATE}\nuname -n\necho $(({number} * {number}))\n")
        return re.fullmatch(r"Submitted batch job (\d+)", sh("sbatch .command.run; rm .command.run"))[1]

    def listed(*lines):
        return set(lines) <= set(sh("squeue --noheader -o '%i %t' -t all -u $USER").split("\n"))

    kept, cancelled = submit(3), submit(4)
    sh.until(lambda: sh.read("part3") and listed(f"{kept} R"))
    old, new = sh.move(kept)
    sh(f"scancel {cancelled}")
    sh.until(lambda: listed(f"{cancelled} CA"))
    sh("touch go")
    sh.until(lambda: listed(f"{kept} CD"))
    assert sh.read("part3").split() == [old, new, "9"]


def test_submitit_is_warned_before_the_limit_and_requeues_itself(sh):
    sh.write(
        "task",
        """#!/bin/bash
echo $SLURM_ARRAY_TASK_ID run ${SLURM_RESTART_COUNT:=0} rank $SLURM_PROCID of $SLURM_NTASKS
[ $SLURM_ARRAY_TASK_ID$SLURM_RESTART_COUNT = 10 ] || exit 0
trap 'scontrol requeue ${SLURM_ARRAY_JOB_ID}_1; exit 255' USR2
while :; do sleep 0.1; done 2>/dev/null
""",
    )
    options = "array=0-1%2 error=%A_%a_0.err job-name=submitit nodes=1 open-mode=append output=%A_%a_0.out"
    lines = "".join(f"#SBATCH --{one}\n" for one in f"{options} signal=USR2@55 time=1 wckey=submitit".split())
    sh.write("job", f"#!/bin/bash\n{lines}srun --unbuffered --output %A_%a_%t.out --error %A_%a_%t.err ./task\n")
    job = sh("sbatch job").split()[-1]
    done = rf"JobID\|State\|NodeList\n{job}_0\|COMPLETED\|node\d\n{job}_1\|COMPLETED\|node\d"
    sh.until(lambda: re.fullmatch(done, sh(f"sacct -o JobID,State,NodeList --parsable2 -j {job} -j 999999")))
    assert sh.read("*.out") == "0 run 0 rank 0 of 1\n1 run 0 rank 0 of 1\n1 run 1 rank 0 of 1\n"


def test_batchtools_lists_and_cancels_the_tasks_of_an_array(sh):
    options = "job-name=job1 output=log_%a error=log_%a time=20 ntasks=1 cpus-per-task=1 mem-per-cpu=50 array=1-3%1"
    lines = "".join(f"#SBATCH --{one}\n" for one in options.split())
    sh.write("job", f"#!/bin/bash\n\n## A comment\n{lines}{GATE}; echo $SLURM_ARRAY_TASK_ID; echo e >&2\n")
    job, ask = sh("sbatch job").split()[3], "squeue --user=$USER --noheader --format=%i -r --states="
    sh.until(lambda: sh(f"{ask}R,S,CG,RS,SI,SO,ST") == f"{job}_1")
    assert sh(f"{ask}PD,CF,RF,RH,RQ,SE") == f"{job}_2\n{job}_3"
    assert sh("squeue -h -o %i") == f"{job}_[2-3]\n{job}_1"
    sh(f"scancel {job}_2; touch go")
    sh.becomes(job, "COMPLETED", "CANCELLED", "COMPLETED")
    assert sh.read("log_*") == "1\ne\n3\ne\n"


def test_dask_clustermq_and_batchspawner_only_start_and_cancel_workers(sh):
    dask = (
        "-J dask-worker",
        "-e w-%J.err",
        "-o w-%J.out",
        "-n 1",
        "-N 1",
        "--cpus-per-task=1",
        "--mem=96M",
        "-t 00:30:00",
    )
    lines = "".join(f"#SBATCH {option}\n" for option in dask)
    sh.write("job", f"#!/usr/bin/env bash\n\n{lines}\necho $SLURM_JOB_NAME >&2; exec sleep 600\n")
    first, second = sh("sbatch --parsable job; sbatch --parsable --export=PATH --get-user-env=L -J cmq <job").split()
    sh.until(lambda: sh.read("w-*.err").split() in (["dask-worker", "cmq"], ["cmq", "dask-worker"]))
    assert re.fullmatch(r"RUNNING node\d", sh(f"squeue -h -j {second} -o '%T %B'"))
    sh("scancel --name cmq")
    sh.becomes(f"{first},{second}", "RUNNING", "CANCELLED")
    assert "slurm_load_jobs error: Invalid job id specified" in sh("squeue -h -j 999999", 1)


def test_parsl_and_julia_start_several_tasks_in_one_job(sh):
    sh.write("job", "#!/bin/sh\necho key | srun -l -D / sh -c 'read x; echo $x $PWD $SLURM_PROCID; exit $SLURM_PROCID'")
    job = sh("sbatch --parsable --wait --nodes=1 --ntasks-per-node=2 --exclusive -o out job", 1)
    assert sorted(sh.read("out").splitlines()) == ["0: key / 0", "1: key / 1"]
    assert sh(f"sacct -X --noheader --format=jobid,state%20 --job {job}") == f"{job:12} {'FAILED':>20} "


def test_a_job_submits_jobs_that_depend_on_each_other(sh):
    sh.write(
        "flow",
        """#!/bin/sh -e
first=$(sbatch --parsable --wrap 'echo 1 >>order')
bad=$(sbatch --parsable -d afterok:$first --wrap 'echo 2 >>order; exit 3')
never=$(sbatch --parsable -d afterok:$first:$bad --wrap 'echo never >>order')
sbatch -Q --wait -d afterany:$never --wrap 'echo 3 >>order'
sacct -nP -o state,exitcode -j $first,$bad,$never
""",
    )
    sh("sbatch --wait -o log flow")
    assert (sh.read("order"), sh.read("log")) == ("1\n2\n3\n", "COMPLETED|0:0\nFAILED|3:0\nCANCELLED|0:0\n")


def test_a_suspended_job_counts_as_running(sh):
    job = sh(f"sbatch --parsable --wrap 'touch began; {GATE}'")
    sh.until((sh.dir / "began").exists)
    own = sh(f"squeue -h -j {job} -o %Y")
    assert sh(f"omview suspend {own} >/dev/null 2>&1; squeue -h -j {job} -o '%T %r'") == "RUNNING Suspended"
    sh(f"omview resume {own}; touch go")
    sh.becomes(job, "COMPLETED")


def test_names_stay_text_and_a_tilde_is_the_home_directory(sh):
    name = r"$(printf '\033[2Ja\n9|b')"
    job = sh(f"""HOME=$PWD/100% sbatch --parsable -W -J "{name}" -a 1-3 -o '~/logs/%a' --wrap 'echo hi'""").strip()
    assert sh("cat 100%/logs/2; ls") == "hi\n100%"
    assert sh(f"sacct -nP -o jobid,jobname -j {job}_2") == f"{job}_2|\\x1b[2Ja\\n9|b"
    assert sh(f"squeue -h -t all -o %j -j {job}_3") == "\\x1b[2Ja\\n9|b"
    assert "carriage returns" in sh(r"printf '#!/bin/sh\recho a\r' | sbatch", 1)


def test_what_the_queue_refuses_is_not_submitted(sh):
    for options in ("-c 60000", "--mem 900T", "-w nowhere", "-d afterok:999999"):
        assert sh(f"sbatch {options} --wrap true", 1).startswith("sbatch: error: ")
    assert "--cpus-per-task" in sh("sbatch -c 60000 --wrap true", 1)
    assert "GPU of the type a100" in sh("sbatch --gres=gpu:a100:1 --wrap true", 1)
    assert sh("squeue -h") == ""


def test_a_job_that_asks_for_mail_is_submitted_with_a_remark(sh):
    assert re.fullmatch(
        r"\d+\nsbatch: omview sends no mail.* on_end .*", sh("sbatch --parsable --mail-type=END --wrap true")
    )
    assert sh("sbatch -Q --mail-type=NONE --mail-user=ana --wrap true") == ""


def test_a_task_is_known_by_its_own_number(sh):
    array = int(sh(f"sbatch --parsable -a 5,7,9 -w node1 --wrap '{GATE}'"))
    assert sh(f"squeue -h -j {array + 2},{array}_7,{array}_9 -r -o %i | sort") == f"{array}_7\n{array}_9"
    assert f"whole array: {array}" in sh(f"sbatch -d afterok:{array + 1} --wrap true", 1)
    sh(f"scancel {array + 2}")
    sh.until(lambda: sh.state(array + 2) == "CANCELLED")
    assert sh("touch go; sbatch --parsable --wrap true") == str(array + 3)
    sh.becomes(array, "COMPLETED", "CANCELLED", "COMPLETED")
    assert sh(f"sacct -nP -o jobidraw -j {array}").split() == [str(array + one) for one in (1, 2, 0)]


@long
def test_an_ended_job_is_known_by_the_id_that_squeue_shows(sh):
    number = sh("sbatch --parsable --wait --wrap true")
    job = sh(f"squeue -t all -h -j {number} -o %Y")
    assert "ended well" in sh(f"omview why {job}")


def test_a_job_fails_whose_directory_is_missing_and_a_waiting_one_has_an_id(sh):
    job = sh("sbatch --parsable -D missing -a 1-3 -o $PWD/out --wrap true")
    sh.becomes(job, "FAILED", "FAILED", "FAILED")
    reason, own = sh(f"squeue -h -t all -j {job}_2 -o '%r %Y'").split()
    assert reason == "JobLaunchFailure"
    said = sh(f"omview tasks {own}", None)  # in the words of its home, or of another node that it was sent to
    assert re.search(r"missing: No such file|has no directory \S+/missing", said), said
    first = sh(f"sbatch --parsable --wrap '{GATE}'")
    assert "waits for" in sh(f"omview why $(squeue -h -o %Y -j $(sbatch --parsable -d afterok:{first} --wrap true))")


def test_a_caller_that_hides_the_xdg_variables_reaches_its_engine_and_its_job_lacks_them(sh):
    hide = "env $(env | sed -n 's/^\\(XDG_[A-Z_]*\\)=.*/-u \\1/p')"
    job = sh(f"{hide} sbatch --parsable -o out --wrap 'echo ${{XDG_STATE_HOME-hidden}}'; true")
    sh.becomes(job, "COMPLETED")
    assert sh.read("out") == "hidden\n"


def test_each_bound_task_has_a_processor_of_its_own(sh):
    cores = int(sh("sinfo -h -o '%n %c'").split()[1])
    step = "srun --cpu-bind=cores grep Cpus_allowed_list /proc/self/status"
    sh(f"sbatch -W -n {cores} --exclusive -o out --wrap '{step}'")
    bound = sh.read("out").split()[1::2]
    assert (len(set(bound)), all(map(str.isdigit, bound))) == (cores, True)


def test_steps_keep_their_shares_and_their_signals_through_a_move(sh):
    sh.write("step", f"#!/bin/sh\ntrap 'touch heard' USR1; touch began.$1; {GATE} 2>/dev/null\n")
    script = "timeout 600 ./step plain & srun ./step 0 & until [ -e began.0 ]; do sleep 0.1; done"
    script += "; srun ./step $SLURM_JOB_ID 2>waits; wait; sacct -j $SLURM_JOB_ID -n -o MaxRSS,TotalCPU"
    job = sh(f"sbatch --parsable --wrap '{script}'")
    sh.until(lambda: sh.read("waits") and (sh.dir / "began.plain").exists())
    sh.move(job)
    sh(f"scancel --signal=USR1 {job}")
    sh.until((sh.dir / "heard").exists)
    assert not (sh.dir / f"began.{job}").exists()
    sh("touch go")
    sh.becomes(job, "COMPLETED")
    assert (sh.dir / f"began.{job}").exists()


@long
def test_a_job_ends_that_ignores_its_cancel_or_its_time_limit(sh):
    deaf = sh("""sbatch --parsable --wrap 'trap "" TERM; touch began; sleep 600'""")
    late = sh("sbatch --parsable -t 1 --wrap 'sleep 600'")
    sh.until((sh.dir / "began").exists)
    sh(f"scancel {deaf}")
    sh.becomes(f"{deaf},{late}", "CANCELLED", "TIMEOUT")
    assert sh(f"sacct -nP -o exitcode -j {deaf}") == "0:9"


@long
def test_polls_wait_for_an_engine_that_restarts(sh):
    job = sh(f"sbatch --parsable --wrap '{GATE}'")
    sh.becomes(job, "RUNNING")
    polls = sh(f"(omview serve --restart >/dev/null; touch go) & until [ -e go ]; do sacct -nP -o jobid -j {job}; done")
    assert set(polls.split("\n")) == {job}
    sh.becomes(job, "COMPLETED")


@long
def test_a_job_on_a_dead_node_is_requeued_or_fails(shared):
    for lab in lab_of_three(shared, settings=("restart_after_s = 20",)):
        sh = slurmkit.Desk(lab, slurmkit.install(lab))
        script = f"--wrap 'echo ${{SLURM_RESTART_COUNT-0}} $SLURMD_NODENAME; {GATE}'"
        sh("omview node node2 block on")  # node2 is to be the witness
        again = sh(f"sbatch --parsable -x node1 -o again --open-mode append {script}")
        never = sh(f"sbatch --parsable -x node1 -o never --no-requeue {script}")
        sh.until(lambda sh=sh: sh.read("again") and sh.read("never"))
        sh.power_off("node3")
        sh("omview node node2 block off; touch go")
        sh.becomes(f"{again},{never}", "COMPLETED", "NODE_FAIL", seconds=280)
        assert (sh.read("again"), sh.read("never")) == ("0 node3\n1 node2\n", "0 node3\n")
        assert sh(f"sacct -j {never} -n -X -o nodelist%-256").strip() == "node3"
