"""When a dump is refused, who stops the job for it, and that a failed one leaves the job running."""

import signal

import pytest

from omcore.capture import pod_processes
from omcore.capture.kinds.memory import criu_calls, queues
from omcore.capture.state import CarriedState
from omcore.host.linux import procfs
from omcore.shim.spool import Spool
from tests.shim.kit import UNFILTERED, echoes, kill, reaches, stop

pytestmark = UNFILTERED


@pytest.fixture
def call(tmp_path, monkeypatch):
    monkeypatch.setattr(pod_processes, "mostly_waits", lambda _: False)  # that depends on the load of the machine
    (tmp_path / "images").mkdir()
    argv = ["/bin/sh", "-c", "exit 1"]
    unset = dict.fromkeys(("ahead", "streamed", "verify", "to_file"), False)
    return {"images": f"{tmp_path}/images", "argv": argv, "timeout": 20, "tcp": "", "scratch": None, **unset}


@pytest.mark.parametrize(
    ("change", "fields", "reason"),
    [
        (lambda rig: None, {"images": ""}, "has just come from another pod"),
        (lambda rig: setattr(rig.job.leftovers, "root_status", 0), {}, "its first process has ended"),
        (lambda rig: setattr(rig.pod.files.scratch, "apart", ["/tmp"]), {}, "its files in /tmp would stay behind"),
        (lambda rig: rig.space.cat(), {}, "(cat) left the job's tree"),
        (lambda rig: kill(rig.job.root), {}, "the job has just ended"),
    ],
)
def test_a_refusal_says_why_and_starts_no_criu(rig, call, change, fields, reason):
    rig.run()
    change(rig)
    assert reason in rig.refusal("dump", **call | fields)
    assert (rig.job.phase, rig.pod.criu.run) == ("running", None)


def test_spooled_output_must_be_delivered_first(rig, call, pod_host, tmp_path):
    rig.run()
    spool = rig.job.relay.streams["out"].spool = Spool(pod_host, str(tmp_path))
    spool.append(b"text")
    assert "its earlier output is still on the way" in rig.refusal("dump", **call)


def test_a_second_filter_in_a_trapped_job_is_refused(rig, call, monkeypatch):
    rig.run()
    rig.job.calls.recorder = object()
    monkeypatch.setattr(criu_calls, "filtered", lambda _: True)
    assert "is debugged, or has a seccomp filter" in rig.refusal("dump", **call)


@pytest.mark.parametrize("counts", [(0, 1, 0), (0, 0, 1)])
def test_an_ordinary_users_messages_and_semaphores_are_refused(rig, call, counts, monkeypatch):
    rig.run()
    monkeypatch.setattr(queues, "table", lambda: [{"qnum": 1}] * counts[1])
    rig.hardening.userns, rig.space.system_v = True, counts
    assert "System V semaphores, messages in a queue" in rig.refusal("dump", **call)


@pytest.mark.parametrize(
    ("code", "reads_clocks", "is_stopped"),
    [
        ("", False, False),
        ("os.fork() or os._exit(0); os.wait()", False, True),
        ("import _signal; _signal.signal(_signal.SIGALRM, print)", False, True),
        ("", True, True),
    ],
    ids=["plain", "has had a child", "expects a signal", "reads clocks"],
)
def test_only_a_plain_process_runs_until_criu_stops_it(rig, call, code, reads_clocks, is_stopped):
    root = rig.run(rig.space.python(code)).pid
    rig.pod.freezer.reads_clocks = reads_clocks
    assert rig.call("dump", **call) is None
    assert (procfs.state(root) == "T") == is_stopped
    assert rig.criu_ends()["text"] == "criu could not dump the job"
    reaches(root, "S")


def test_after_a_failed_dump_the_shim_stops_the_job_itself(rig, call):
    root, states = rig.run().pid, []
    for _ in range(2):
        rig.call("dump", **call)
        states.append(procfs.state(root))
        assert not rig.criu_ends()["ok"]
    assert [state == "T" for state in states] == [False, True]


def test_an_error_of_the_shim_is_told_instead_of_crius_failure(rig, call):
    job = rig.run()
    rig.call("dump", **call)
    rig.pod.dumper.give_up(OSError(24, "Too many open files"))
    assert rig.criu_ends()["text"] == "Too many open files"
    assert echoes(job)


def test_a_job_that_ends_during_the_dump_stays_ended(rig, call):
    root = rig.run().pid
    rig.call("dump", **call | {"argv": ["/bin/sh", "-c", "exec sleep 60"]})
    kill(root)
    assert rig.criu_ends()["text"] == "the job has just ended"
    assert (rig.job.phase, rig.job.status) == ("ended", -signal.SIGKILL)


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        (lambda space: space.cat(), "it has just started a process"),
        (lambda space: setattr(space, "system_v", (1, 0, 0)), "it has just made a System V object"),
    ],
)
def test_a_job_that_has_changed_before_criu_stopped_it_is_tried_again(rig, call, monkeypatch, change, reason):
    monkeypatch.setattr(CarriedState, "collect_again", lambda *_: None)  # there are no images to compare with
    root = rig.run().pid
    rig.call("dump", **call | {"argv": ["/bin/sh", "-c", "exit 0"]})
    change(rig.space)
    for pid in set(rig.space.pids()) - {rig.pod.criu.run.pid}:
        stop(pid)
    reply = rig.criu_ends()
    assert reason in reply["text"]
    assert reply["transient"]
    reaches(root, "S")


@pytest.mark.parametrize(
    ("then", "reason"),
    [
        ("import mmap; m = mmap.mmap(fd, 1, prot=1)", "lease on a mapped file"),
        ("os.unlink('file')", "on a deleted file"),
    ],
)
def test_a_lease_that_saving_would_break_is_refused(rig, call, tmp_path, then, reason):
    (tmp_path / "file").write_text("text")
    lease = "import fcntl; fd = os.open('file', 0); fcntl.fcntl(fd, fcntl.F_SETLEASE, fcntl.F_WRLCK)"
    rig.run(rig.space.python(f"{lease}; {then}", cwd=tmp_path))
    assert reason in rig.refusal("dump", **call)
    reaches(rig.job.root, "S")


def test_criu_probes_the_kernel_only_without_a_cache(rig, call, tmp_path):
    assert rig.call("probe", **call) is None
    assert rig.criu_ends()["ok"]
    (tmp_path / "criu.kdat").touch()
    assert rig.call("probe", **call)["ok"]
