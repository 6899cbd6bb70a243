"""Slurm's commands without an engine: their words, their refusals, their links, and what they load."""

import os
import subprocess
import sys
import time
from pathlib import Path

import msgspec
import pytest

from omcore.errors import UsageError
from omcore.language import job_variables
from omcore.protocol import requests
from omcore.protocol.codec import MAX_CONTROL_BYTES
from omcore.types import OutputFiles, Resources, TimeLimit, batches
from omcore.types.queue import GRACE_S, MOST_TASKS
from omview.batch.slurm import Allocation
from omview.cli.slurm import (
    batch_jobs,
    batch_script,
    binding,
    engine,
    environment,
    file_names,
    inherited,
    layout,
    option_variables,
    sacct,
    sbatch,
    scontrol,
    squeue,
    srun,
    step,
    submission,
    values,
)
from omview.cli.slurm.needs import BatchNeeds
from omview.cli.slurm.step_needs import SrunCall
from omview.cli.slurm.step_table import StepShare, Table
from omview.own_slurm import COMMANDS

OMVIEW = str(Path(sys.executable).with_name("omview"))
WITHOUT_SERVICE = pytest.mark.skipif(os.path.exists("/run/omview/engine.sock"), reason="this machine's service answers")


def submitted(line, env=None, script=b"#!/bin/sh\n"):
    """What the engine decodes for a call of sbatch."""
    options = option_variables.added(
        sbatch.OPTIONS.parse(line.split()), sbatch.OPTIONS, option_variables.SBATCH, env or {}
    )
    options = sbatch._with_script_options(options, script)
    caller = submission.SubmitContext("ana", "ash", "/home/ana", env or {}, 0o22, [(7, 1024, -1)])
    request = submission.request(options, options.get("job-name", "wrap"), script, BatchNeeds(options), caller)
    return requests.CONTROL.decode(bytes([engine.KINDS["SubmitBatch"]]) + engine.packed(request))


@pytest.mark.parametrize(
    ("line", "wanted"),
    [
        ("", Resources(1, 0, 0)),
        ("-n2 -c 3 --mem-per-cpu=100", Resources(6, 600 << 20, 0)),
        ("--mem-per-cpu 100 --mem 2GB -N 1-4 --ntasks-per-node=2", Resources(2, 2 << 30, 0)),
        ("--gres=gpu:2 --cpus-per-gpu=4", Resources(8, 0, 2)),
        ("--ntasks=2 --gpus-per-task=1", Resources(2, 0, 2)),
        ("--gpus=2 --ntasks-per-gpu=2", Resources(4, 0, 2)),
        ("--tasks-per-node 3 --gres=gpu:a100:2 --mem-per-gpu=1G", Resources(3, 2 << 30, 2)),
    ],
)
def test_options_become_a_reservation(line, wanted):
    assert submitted(line).spec.queue == wanted


@pytest.mark.parametrize(
    ("text", "seconds"),
    [("90", 5400), ("0:10", 60), ("2:01", 180), ("1:30:00", 5400), ("2-12", 216000), ("1-0:5", 86700), ("0", 0)],
)
def test_a_time_limit_is_rounded_up_to_minutes(text, seconds):
    assert values.limit_s(text) == seconds


def test_a_warning_goes_to_the_steps_or_to_the_script():
    assert submitted("-t 5 --signal=USR2@90").spec.time == TimeLimit(300, 12, 90, "others")
    assert submitted("-t 5 --signal B:10").spec.time == TimeLimit(300, 10, 60, "first")
    assert submitted("--signal B:10").spec.time is None


def test_the_command_line_overrides_the_lines_before_the_first_command():
    script = b"#!/bin/sh\n#SBATCH -J 'a b' -c 2 # two\n\n # note\n##SBATCH -N2\n#SBATCH --no-requeue\nx\n#SBATCH -N2\n"
    made = submitted("-c 4 script -c 5", script=script)
    assert (made.label, made.spec.queue.cores, made.rerun) == ("a b", 4, False)
    assert made.spec.command == (batches.SCRIPT, "-c", "5")
    assert submitted("--requeue", script=script).rerun


def test_arrays_dependencies_and_nodes():
    made = submitted("-a 9,0-6:2%3 -d afterok:3:4,afterany:5 -w ash -x gpu[1,2] -D sub")
    assert (made.indexes, made.at_once, made.after_ok, made.after_any) == ((0, 2, 4, 6, 9), 3, (3, 4), (5,))
    assert (made.spec.wishes, made.spec.cwd) == (("only", "ash", "not", "gpu[1,2]"), "/home/ana/sub")
    assert made.spec.output == OutputFiles("slurm-%j_%a.out")


@pytest.mark.parametrize(
    ("pattern", "single", "array"),
    [
        ("%j.%J", "%j.%j", "%J.%J"),
        ("%4A_%3a", "%4j_4294967294", "%4j_%3a"),
        ("%x-%u-%N-%2t", "5%%j-ana-%N-00", "5%%j-ana-%N-00"),
        ("%%j %r %", "%%j %%r %%", "%%j %%r %%"),
        ("a\\%j", "a%%j", "a%%j"),
    ],
)
def test_file_names_become_the_placeholders_of_the_queue(pattern, single, array):
    assert [file_names.for_queue(pattern, is_array, "5%j", "ana") for is_array in (False, True)] == [single, array]


def test_a_job_inherits_nothing_that_describes_the_job_which_submits_it():
    outer = {"SLURM_ARRAY_TASK_ID": "3", "SLURM_NTASKS": "2", "SLURM_CPUS_ON_NODE": "2", "SLURM_STEP_ID": "0"}
    outer |= {"OMP_NUM_THREADS": "2", "OMVIEW_THREADS": "2"}
    env = dict(one.split("=", 1) for one in submitted("-c 8", outer | {"RAW": "\udcff"}).spec.env)
    assert (env.keys() & outer.keys(), env["SLURM_CPUS_ON_NODE"], env["RAW"]) == ({"SLURM_CPUS_ON_NODE"}, "8", "\udcff")


@pytest.mark.parametrize(
    ("export", "kept"),
    [
        ("NONE", "PATH=p"),
        ("A,C=3", "PATH=p A=1 C=3"),
        ("ALL,A=4", "PATH=p A=4 B=2"),
        ("'A=1,2',B=\"3,4\"", 'PATH=p A=1,2 B="3,4"'),
    ],
)
def test_export_selects_variables(export, kept):
    env = submitted(f"--export={export}", {"PATH": "p", "A": "1", "B": "2"}).spec.env
    assert [one for one in env if one.partition("=")[0] in ("PATH", "A", "B", "C")] == kept.split()


@pytest.mark.parametrize(
    ("line", "whole", "gpu_type", "wishes"),
    [
        ("--exclusive", True, "", ()),
        ("--mem=0", True, "", ()),
        ("--gres=gpu:a100 --nice", False, "a100", ("priority", "-3")),
        ("--gpus=rtx_3090:2 --nice=0 -N 1 -w a,b", False, "rtx_3090", ("only", "a,b")),
    ],
)
def test_whole_nodes_types_of_cards_and_niceness(line, whole, gpu_type, wishes):
    made = submitted(line)
    assert (made.whole_node, made.gpu_type, made.spec.wishes) == (whole, gpu_type, wishes)


def test_variables_override_the_script_and_the_command_line_overrides_them():
    env = {"SBATCH_JOB_NAME": "b", "SBATCH_TIMELIMIT": "2", "SBATCH_EXCLUSIVE": "", "SBATCH_NO_REQUEUE": "0"}
    made = submitted("-t 3", env | {"SBATCH_OPTS": "-N 9", "SBATCH_QOS": ""}, b"#!/bin/sh\n#SBATCH -J a -t 1\n")
    assert (made.label, made.spec.time.seconds, made.whole_node, made.rerun) == ("b", 180, True, True)


@pytest.mark.parametrize("name", ["SBATCH_CONSTRAINT", "SBATCH_INPUT", "SBATCH_EXCLUSIVE", "SLURM_HINT"])
def test_a_variable_for_what_is_not_supported_is_refused_by_name(name):
    with pytest.raises(UsageError, match=name):
        submitted("", {name: "user"})


def test_the_lines_of_pbs_are_refused_unless_they_are_to_be_ignored():
    script = b"#!/bin/sh\n#PBS -l walltime=1:00\n"
    with pytest.raises(UsageError, match="#PBS, as in line 2"):
        submitted("", script=script)
    assert submitted("--ignore-pbs", script=script).spec.time is None


@pytest.mark.io
def test_a_login_shell_tells_its_variables_whatever_else_it_prints(tmp_path):
    (tmp_path / ".profile").write_text("echo hello; export FROM_PROFILE='a b'")
    found = inherited.of_a_login({"HOME": str(tmp_path), "SHELL": "/bin/sh", "MINE": "x"})
    assert (found["FROM_PROFILE"], found["HOME"], "MINE" in found) == ("a b", str(tmp_path), False)


JOB = {"SLURM_JOB_CPUS_PER_NODE": "8", "OMP_NUM_THREADS": "8", "OMVIEW_THREADS": "8"}
CARDS = {"SLURM_GPUS_ON_NODE": "2", "CUDA_VISIBLE_DEVICES": "1,3"}


@pytest.mark.parametrize(
    ("line", "env", "cores", "threads"),
    [
        ("", {}, 8, "8"),
        ("", {"SLURM_NTASKS": "8"}, 8, "1"),
        ("-n 1", {"SLURM_NTASKS": "8"}, 1, "1"),
        ("-n 1 --exact", {}, 1, "1"),
        ("-n 1 --exclusive", {"SLURM_NTASKS": "2", "SLURM_CPUS_PER_TASK": "4"}, 4, "4"),
        ("-n 4", {"SLURM_CPUS_PER_TASK": "8"}, 8, "2"),
        ("-n 2 -c 3", {}, 6, "3"),
        ("-n 20 -O", {}, 8, "1"),
        ("-n 1 --cpus-per-gpu=3", CARDS, 6, "6"),
        ("-n 8", {"OMP_NUM_THREADS": "5"}, 8, None),
    ],
)
def test_a_step_takes_the_cores_of_its_tasks(line, env, cores, threads):
    made = SrunCall(srun.OPTIONS.parse(line.split()), JOB | env)
    assert (made.wanted.cores, made.variables(0, 0, []).get("OMP_NUM_THREADS")) == (cores, threads)


def test_steps_get_different_cards_and_the_share_of_one_that_has_ended():
    made = SrunCall(srun.OPTIONS.parse(["-c1", "--gres=gpu:1"]), JOB | CARDS)
    table = Table("", bool)
    for pid in (10, 11):
        table.rows.append(([pid + 10], pid, table.room_for(made.wanted, made.job)))
    assert [made.variables(0, 0, share.cards)["CUDA_VISIBLE_DEVICES"] for *_, share in table.rows] == ["1", "3"]
    assert Table(str(table), lambda pid: pid in (10, 21)).room_for(made.wanted, made.job) is None
    assert Table(str(table), lambda pid: pid == 10).room_for(made.wanted, made.job).cards == ["3"]
    assert table.room_for(StepShare(6), made.job)
    assert not table.room_for(StepShare(7), made.job)


def test_bound_steps_get_different_processors_and_those_of_one_that_has_ended():
    made = SrunCall(srun.OPTIONS.parse(["-n2", "-c2", "--cpu-bind=verbose,cores"]), JOB | {environment.WHOLE_NODE: "1"})
    table, cpus = Table("", bool), [0, 4, 1, 5, 2, 6, 3, 7]
    for pid in (10, 11):
        table.rows.append(([], pid, table.room_for(made.wanted, made.job)))
    assert [binding.of_tasks(share.places, 2, cpus) for *_, share in table.rows] == [
        [{0, 4}, {1, 5}],
        [{2, 6}, {3, 7}],
    ]
    assert Table(str(table), lambda pid: pid == 10).room_for(made.wanted, made.job).places == [4, 5, 6, 7]
    assert binding.of_tasks([0, 1], 3, cpus) == [{0}, {4}, {0}]


@pytest.mark.parametrize(
    ("option", "named"),
    [("--cpu-bind=cores", "whole node"), ("--cpu_bind=rank", "whole node"), ("--cpu-bind=sockets", "only cores")],
)
def test_a_binding_that_cannot_be_kept_is_refused(option, named):
    with pytest.raises(UsageError, match=named):
        SrunCall(srun.OPTIONS.parse([option]), JOB)


def test_a_job_does_not_inherit_that_its_caller_has_a_whole_node():
    assert f"{environment.WHOLE_NODE}=1" in submitted("--exclusive").variables
    assert f"{environment.WHOLE_NODE}=1" not in submitted("", {environment.WHOLE_NODE: "1"}).spec.env


def test_each_task_sees_only_its_own_cards():
    made = SrunCall(srun.OPTIONS.parse(["-n2", "--gpus-per-task=1"]), JOB | CARDS)
    assert [made.variables(0, rank, ["1", "3"])["CUDA_VISIBLE_DEVICES"] for rank in (0, 1)] == ["1", "3"]


def test_squeue_forgets_a_job_that_ended_long_ago(monkeypatch, capsys):
    def row(ago_s):
        when = {"submitted": 1.0, "started": 1.0, "ended": time.time() - ago_s, "ran_s": 0.0, "limit_s": 0.0}
        more = {"node": "ash", "entry": "e", "task": 1, "job": "j", "runs": 1, "cores": 1, "mem_bytes": 0}
        return msgspec.to_builtins(batches.BatchRow(7, -1, "a", "done", "", 0, **when, **more))

    monkeypatch.setattr(engine, "ask", lambda *_: [{"rows": [row(batch_jobs.ENDED_S - 60)]}])
    assert (squeue.main(["-h", "-j", "7", "-t", "all", "-O", "State:4|"]), capsys.readouterr().out) == (0, "COMP|\n")
    monkeypatch.setattr(engine, "ask", lambda *_: [{"rows": [row(batch_jobs.ENDED_S + 1)]}])
    with pytest.raises(UsageError, match="Invalid job id specified"):
        squeue.main(["-j", "7"])


def test_sacct_reads_the_times_that_tools_write():
    noon = time.mktime((2027, 1, 31, 12, 0, 0, 0, 0, -1))
    texts = "2027-01-31T11:00", "2027-01-31T11:59:30", "2027-01-31", "today", "now-2days", "now-1hour", "now-5"
    assert [noon - sacct.moment_of("", text, noon) for text in texts] == [3600, 30, 43200, 43200, 172800, 3600, 5]


def test_times_and_sizes_are_written_as_slurm_does():
    assert [layout.duration(one) for one in (5, 600, 5400, 93784)] == ["0:05", "10:00", "1:30:00", "1-02:03:04"]
    assert [layout.size(one << 20) for one in (0, 100, 1536, 2048, 1 << 20)] == ["0", "100M", "1536M", "2G", "1T"]


@pytest.mark.parametrize("value", ["größe", os.fsdecode(b"gr\xf6\xdfe"), "\U0010ff80"])
def test_a_variable_of_any_encoding_reaches_the_engine(value):
    assert f"WORD={value}" in submitted("", {"WORD": value}).spec.env


def test_the_constants_are_those_of_the_engine():
    assert {name: requests.CONTROL.number(getattr(requests, name)) for name in engine.KINDS} == engine.KINDS
    assert (engine.LONGEST_REQUEST, values.MOST_INDEX + 1) == (MAX_CONTROL_BYTES, MOST_TASKS)
    assert (batch_script.LONGEST, submission.LONGEST_NAME) == (batches.LONGEST_SCRIPT, batches.LONGEST_LABEL)
    assert scontrol.CONFIG["KillWait"] == f"{GRACE_S:g} sec" == f"{step.KILL_WAIT_S} sec"
    assert (environment.THREADS, environment.OUR_THREADS) == (job_variables.THREADS, job_variables.OUR_THREADS)


def run(*words, path, **env):
    done = subprocess.run(words, env={"PATH": path, **env}, capture_output=True, text=True, stdin=subprocess.DEVNULL)
    return done.returncode, done.stdout + done.stderr


@pytest.fixture
def ours(tmp_path):
    for name in COMMANDS:
        (tmp_path / name).symlink_to(OMVIEW)
    return str(tmp_path)


@pytest.fixture
def real(tmp_path_factory):
    (program := tmp_path_factory.mktemp("real") / "scontrol").write_text('#!/bin/sh\necho real "$@"\n')
    program.chmod(0o755)
    return str(program.parent)


@pytest.mark.parametrize(
    ("line", "named"),
    [
        ("sbatch --constraint=fast", "Remove --constraint"),
        ("sbatch -H", "the option -H"),
        ("sbatch --nice=-5", "Invalid --nice"),
        ("sbatch --export=A='b", "unfinished quote"),
        ("sbatch --exclusive=user", "a value for --exclusive"),
        ("sbatch -N 2", "several nodes, which --nodes=2"),
        ("sbatch -n 4 --ntasks-per-node 2", "several nodes"),
        ("sbatch -w node[1-2]", "several nodes, which --nodelist=node[1-2]"),
        ("sbatch --gres gpu:a100:1,gpu:t4:1", "GPUs of one type"),
        ("sbatch --gres scratch:5", "--gres=scratch:5"),
        ("sbatch -d afternotok:3", "--dependency=afternotok:3"),
        ("sbatch -d afterok:3_1", "--dependency=afterok:3_1"),
        ("sbatch --kill-on-invalid-dep=no", "always cancelled"),
        ("sbatch --kill-on-invalid-dep=yes --signal=R:USR1", "no reservations"),
        ("sbatch -t soon", "Invalid --time"),
        ("sbatch --mem 1.5G", "Invalid --mem"),
        ("sbatch -a 5-1", "Invalid --array"),
        ("sbatch -a 0-99999999999", "go up to 999999"),
        ("sbatch --signal NOPE", "Invalid --signal"),
        ("squeue -O jobid,licenses", "the field licenses"),
        ("squeue -o %.9W", "the field %.9W"),
        ("squeue -j x", "Invalid job id: x"),
        ("squeue -u somebody-else", "only your own jobs"),
        ("sacct -o jobid,layout", "the field layout"),
        ("sacct -S yesterday", "Invalid --starttime"),
        ("scancel", "No job identification"),
        ("scancel --name= --user=", "No job identification"),
        ("scontrol hold 3", "`scontrol hold 3`"),
        ("srun true", "only in a job of sbatch"),
        pytest.param("squeue", "No engine runs here", marks=WITHOUT_SERVICE),
    ],
)
def test_what_is_not_supported_is_refused_by_name(ours, line, named):
    words = [*line.split(), *(["--wrap", "true"] if line.startswith("sbatch") else [])]
    status, said = run(*words, path=ours, XDG_RUNTIME_DIR=ours, HOME=ours)
    assert (status, said.partition(" error: ")[0]) == (1, f"{words[0]}:")
    assert named in said


@pytest.mark.parametrize(
    ("script", "named"), [(b" \n", "empty"), (b"true", "look like"), (b"#!/bin/sh\r\n", "DOS"), (b"#!" * 70000, "128")]
)
def test_a_script_that_could_not_run_is_refused(script, named):
    with pytest.raises(UsageError, match=named):
        batch_script.check(script)


def test_links_are_installed_and_removed_but_never_beside_a_real_slurm(tmp_path, real):
    for folder, path in ((tmp_path / "bin", real), (real, "/nowhere")):
        status, said = run(OMVIEW, "slurm", "install", folder, path=path)
        assert (status, f"{real}/scontrol; nothing was installed" in said) == (1, True)
    assert (os.listdir(tmp_path), os.listdir(real)) == ([], ["scontrol"])
    for _ in range(2):
        assert run(OMVIEW, "slurm", "install", tmp_path, path=str(tmp_path))[0] == 0
    assert run("sinfo", "--version", path=str(tmp_path))[1].startswith("slurm 22.05.8 (omview ")
    (tmp_path / "srun").unlink()
    (tmp_path / "srun").symlink_to(sys.executable)
    assert run(OMVIEW, "slurm", "remove", tmp_path, path=real)[0] == 0
    assert os.listdir(tmp_path) == ["srun"]


def test_a_link_does_not_hide_a_slurm_that_came_later(ours, real):
    show = "scontrol", "show", "hostnames", "a[1-2]"
    assert run(*show, path=f"{ours}:{real}") == (0, "real show hostnames a[1-2]\n")
    assert run(*show, path=f"{ours}:{real}", SLURM_JOB_ID="7", SLURM_CLUSTER_NAME="omview") == (0, "a1\na2\n")


def test_omview_batch_takes_neither_our_job_nor_our_commands_for_slurms(ours, monkeypatch):
    status, said = run("scontrol", "requeue", "7", path=ours, SLURM_JOB_ID="7", SLURM_CLUSTER_NAME="site")
    assert (status, "from a job of a real Slurm" in said) == (1, True)
    for name, value in (one.split("=") for one in (*submitted("").spec.env, "SLURM_JOB_ID=7")):
        monkeypatch.setenv(name, value)
    with pytest.raises(UsageError, match="needs a real Slurm"):
        Allocation()


@pytest.mark.parametrize("name", ["squeue", "sacct", "sbatch", "scancel", "scontrol", "srun"])
def test_what_tools_call_often_loads_little(name):
    def loaded(script):
        words = [sys.executable, "-c", f"{script}; import sys; print(*sys.modules)"]
        return set(subprocess.check_output(words, text=True).split())

    added = loaded(f"import omview.__main__, omview.cli.slurm.entry, omview.cli.slurm.{name}") - loaded("pass")
    assert not added & {"asyncio", "click", "pathlib", "omcore.client", "omcore.protocol", "omcore.types"}
