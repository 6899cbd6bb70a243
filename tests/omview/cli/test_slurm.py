"""Slurm's commands without an engine: their words, their refusals, their links, and what they load."""

import os
import subprocess
import sys
import time
from pathlib import Path

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from omcore.errors import UsageError
from omcore.protocol import requests
from omcore.protocol.codec import MAX_CONTROL_BYTES
from omcore.types import OutputFiles, Resources, TimeLimit, batches
from omcore.types.queue import GRACE_S, MOST_TASKS
from omview.batch.slurm import Allocation
from omview.cli.slurm import batch_script, engine, file_names, layout, sacct, sbatch, scontrol, submission, values
from omview.cli.slurm.needs import Needs
from omview.cli.slurm.packing import packed, unpacked
from omview.own_slurm import COMMANDS

OMVIEW = str(Path(sys.executable).with_name("omview"))
WITHOUT_SERVICE = pytest.mark.skipif(os.path.exists("/run/omview/engine.sock"), reason="this machine's service answers")


def submitted(line, env=None, script=b"#!/bin/sh\n"):
    """What the engine decodes for a call of sbatch."""
    options = sbatch._with_script_options(sbatch.OPTIONS.parse(line.split()), script)
    caller = submission.Caller("ana", "ash", "/home/ana", env or {}, 0o22, [(7, 1024, -1)])
    request = submission.request(options, options.get("job-name", "wrap"), script, Needs(options), caller)
    return requests.CONTROL.decode(bytes([engine.KINDS["SubmitBatch"]]) + packed(request))


@pytest.mark.parametrize(
    ("line", "wanted"),
    [
        ("", Resources(1, 0, 0)),
        ("-n2 -c 3 --mem-per-cpu=100", Resources(6, 600 << 20, 0)),
        ("--mem-per-cpu 100 --mem 2GB -N 1-4 --ntasks-per-node=2", Resources(2, 2 << 30, 0)),
        ("--gres=gpu:2 --cpus-per-gpu=4", Resources(8, 0, 2)),
        ("--ntasks=2 --gpus-per-task=1", Resources(2, 0, 2)),
        ("--gpus=2 --ntasks-per-gpu=2", Resources(4, 0, 2)),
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
        ("%j.%J", "%j.%j", "%j_%a.%j_%a"),
        ("%4A_%3a", "%4j_4294967294", "%4j_%3a"),
        ("%x-%u-%N-%2t", "5%%j-ana-%N-00", "5%%j-ana-%N-00"),
        ("%%j %r %", "%%j %%r %%", "%%j %%r %%"),
        ("a\\%j", "a%%j", "a%%j"),
    ],
)
def test_file_names_become_the_placeholders_of_the_queue(pattern, single, array):
    assert [file_names.for_queue(pattern, is_array, "5%j", "ana") for is_array in (False, True)] == [single, array]


def test_a_job_inherits_nothing_that_describes_the_job_which_submits_it():
    outer = {"SLURM_ARRAY_TASK_ID": "3", "SLURM_NTASKS": "2", "SLURM_CPUS_ON_NODE": "2", "OMP_NUM_THREADS": "2"}
    env = dict(one.split("=", 1) for one in submitted("-c 8", outer | {"RAW": "\udcff"}).spec.env)
    assert (env.keys() & outer.keys(), env["SLURM_CPUS_ON_NODE"], env["RAW"]) == ({"SLURM_CPUS_ON_NODE"}, "8", "\udcff")


@pytest.mark.parametrize(
    ("export", "kept"), [("NONE", "PATH=p"), ("A,C=3", "PATH=p A=1 C=3"), ("ALL,A=4", "PATH=p A=4 B=2")]
)
def test_export_selects_variables(export, kept):
    env = submitted(f"--export={export}", {"PATH": "p", "A": "1", "B": "2"}).spec.env
    assert [one for one in env if not one.startswith("SLURM")] == kept.split()


def test_sacct_reads_the_times_that_tools_write():
    noon = time.mktime((2027, 1, 31, 12, 0, 0, 0, 0, -1))
    texts = "2027-01-31T11:00", "2027-01-31T11:59:30", "2027-01-31", "today", "now-2days", "now-1hour", "now-5"
    assert [noon - sacct.moment_of("", text, noon) for text in texts] == [3600, 30, 43200, 43200, 172800, 3600, 5]


def test_times_and_sizes_are_written_as_slurm_does():
    assert [layout.duration(one) for one in (5, 600, 5400, 93784)] == ["0:05", "10:00", "1:30:00", "1-02:03:04"]
    assert [layout.size(one << 20) for one in (0, 100, 1536, 2048, 1 << 20)] == ["0", "100M", "1536M", "2G", "1T"]


_text = st.text(st.characters(max_codepoint=0xFFFF, codec="utf-8"), max_size=300)
_plain = st.none() | st.booleans() | st.integers(-(2**63), 2**64 - 1) | st.floats(allow_nan=False) | _text | st.binary()


@settings(derandomize=True, max_examples=60)
@given(st.recursive(_plain, lambda inner: st.lists(inner, max_size=20) | st.dictionaries(_text, inner, max_size=20)))
def test_the_small_codec_agrees_with_msgspec(value):
    assert unpacked(msgspec.msgpack.encode(value)) == msgspec.msgpack.decode(packed(value)) == value


def test_the_constants_are_those_of_the_engine():
    assert {name: requests.CONTROL.number(getattr(requests, name)) for name in engine.KINDS} == engine.KINDS
    assert (engine.LONGEST_REQUEST, values.MOST_INDEX + 1) == (MAX_CONTROL_BYTES, MOST_TASKS)
    assert (batch_script.LONGEST, submission.LONGEST_NAME) == (batches.LONGEST_SCRIPT, batches.LONGEST_LABEL)
    assert scontrol.CONFIG["KillWait"] == f"{GRACE_S:g} sec"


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
        ("sbatch --constraint=fast", "the option --constraint"),
        ("sbatch -H", "the option -H"),
        ("sbatch --mem-per-gpu 1G", "the option --mem-per-gpu"),
        ("sbatch --exclusive=user", "a value for --exclusive"),
        ("sbatch -N 2", "several nodes, which --nodes=2"),
        ("sbatch -n 4 --ntasks-per-node 2", "several nodes"),
        ("sbatch -w node[1-2]", "several nodes, which --nodelist=node[1-2]"),
        ("sbatch --gres gpu:a100:1", "--gres=gpu:a100:1"),
        ("sbatch --gres scratch:5", "--gres=scratch:5"),
        ("sbatch -d afternotok:3", "--dependency=afternotok:3"),
        ("sbatch -d afterok:3_1", "--dependency=afterok:3_1"),
        ("sbatch -t soon", "Invalid --time"),
        ("sbatch --mem 1.5G", "Invalid --mem"),
        ("sbatch -a 5-1", "Invalid --array"),
        ("sbatch -a 0-99999999999", "go up to 999999"),
        ("sbatch --signal NOPE", "Invalid --signal"),
        ("squeue -O jobid", "the option -O"),
        ("squeue -o %.9q", "the field %.9q"),
        ("squeue -j x", "Invalid job id: x"),
        ("squeue -u somebody-else", "only your own jobs"),
        ("sacct -o jobid,maxrss", "the field maxrss"),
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
    assert not added & {"msgspec", "asyncio", "click", "re", "enum", "typing", "pathlib", "collections"}
