"""The main loop, turn by turn: each ready descriptor reaches whoever serves it."""

import os
import signal
from types import SimpleNamespace

import pytest

from omcore.capture import failures
from omcore.host.linux import syscalls
from omcore.protocol import frames
from omcore.shim import main
from tests.shim.kit import UNFILTERED, echoes, frames_on, kill
from tests.support.waiting import wait_for


def signal_record(number, sender):
    return (number.to_bytes(12, "little") + sender.to_bytes(4, "little")).ljust(128, b"\0")


class Shim:
    """A pipe stands for the signalfd, since the real one would block all signals of the test."""

    def __init__(self, rig, patch):
        heard, self._signals = map(rig.own, os.pipe2(os.O_NONBLOCK))
        patch.setattr(syscalls, "watch_children", lambda: heard)
        self.loop = main.Loop(rig.pod, rig.listen("engine"), userns=False)

    def turn(self, times=1, number=signal.SIGCHLD):
        for _ in range(times):
            os.write(self._signals, signal_record(number, 0))
            self.loop._turn()
        assert not failures._reported


@pytest.fixture
def shim(rig, monkeypatch):
    return Shim(rig, monkeypatch)


def send_call(rig, op, **fields):
    rig.engine.send(frames.frame(frames.K_CALL, frames.pack({"op": op, "id": 1, **fields})))


def test_a_call_is_answered_in_an_empty_pod(rig, shim):
    send_call(rig, "undo")
    shim.turn()
    assert rig.reply()["text"] == "cannot undo: the pod is empty"


def test_input_output_and_the_end_are_relayed(rig, shim):
    root, ends = rig.run().pid, rig.job.relay.job_fds
    rig.engine.send(frames.frame(frames.K_IN, frames.IN.pack(0), b"in"))
    os.write(ends[1], b"out")
    shim.turn()
    assert os.read(ends[0], 10) == b"in"
    rig.job.relay.close_job_ends()
    kill(root)
    shim.turn(3)
    heard = dict(frames_on(rig.engine))
    assert heard[frames.K_OUT].endswith(b"out")
    assert frames.unpack(heard[frames.K_ENDED])["status"] == -signal.SIGKILL


@pytest.mark.parametrize("last", [b"", frames.frame(frames.K_CALL, b"junk")])
def test_the_job_outlives_an_engine_that_hangs_up_or_sends_nonsense(rig, shim, last):
    job = rig.run()
    rig.engine.send(last) if last else rig.engine.close()
    shim.turn()
    assert rig.pod.engine.link is None
    assert echoes(job)


@pytest.mark.parametrize("is_owner", [True, False])
def test_only_the_pods_owner_may_become_its_engine(rig, shim, monkeypatch, is_owner):
    if not is_owner:
        monkeypatch.setattr(syscalls, "peer_uid", lambda _: os.getuid() + 1)
    new = rig.connect("engine")
    shim.turn(2)
    assert [kind for kind, _ in frames_on(new)][:1] == [frames.K_STATE] * is_owner


def test_at_a_shutdown_without_an_engine_the_job_is_terminated_and_the_pod_ends(rig, shim):
    rig.run()
    rig.pod.engine.drop()
    shim.turn(number=signal.SIGURG)
    wait_for(lambda: shim.turn() or rig.job.phase == "ended")
    shim.turn()
    assert (rig.job.status, rig.job.shut_down) == (-signal.SIGTERM, True)
    assert shim.loop._over


@UNFILTERED
def test_a_new_engine_ends_a_pause(rig, shim):
    job = rig.run()
    rig.pod.pause.request(3600)
    rig.connect("engine")
    shim.turn()
    assert echoes(job)


def test_a_parts_signals_to_its_parent_are_collected(rig, shim):
    root = rig.run().pid
    rig.job.family.fd, sent = map(rig.own, os.pipe2(os.O_NONBLOCK))
    os.write(sent, signal_record(signal.SIGUSR1, root))
    shim.turn()
    assert rig.job.family.report("")[1:3] == (1, bytes([signal.SIGUSR1]))


@pytest.mark.parametrize(
    "place",
    [
        lambda pod, fd: (pod.dumper.rounds, {"fd": fd}, pod.dumper.rounds, "serve"),
        lambda pod, fd: (pod.files.watch, {"fd": fd}, pod.files.watch, "hear"),
        lambda pod, fd: (pod.dumper.criu_calls, {"fd": fd}, pod.dumper.criu_calls, "serve"),
        lambda pod, fd: (pod.job.calls, idle_trap(fd), pod.job.tracer, "serve"),
    ],
    ids=["rounds", "watch", "criu", "trap"],
)
def test_a_helper_gets_what_comes_on_its_descriptor(rig, shim, place):
    rig.run()
    (fd, other), got = map(rig.own, os.pipe()), []
    owner, values, server, method = place(rig.pod, fd)
    with pytest.MonkeyPatch.context() as patch:
        for name, value in values.items():
            patch.setattr(owner, name, value)
        patch.setattr(server, method, lambda *_: got.append(os.read(fd, 10)))
        os.write(other, b"news")
        shim.turn()
    assert got == [b"news"]


def idle_trap(fd):
    recorder = SimpleNamespace(tick=lambda: None, unprotected="", is_busy=False)
    return {"ready": SimpleNamespace(fileno=lambda: fd), "recorder": recorder}
