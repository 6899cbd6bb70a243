"""The fork that saves a part: what it refuses, and how it concludes."""

import os
import socket

import pytest

from omcore.capture.nfs.watch import PathWatch
from omcore.protocol import frames, records
from omcore.shim import part
from omcore.shim.protocol import SavePartCall, Scratch
from tests.shim.kit import exit_code, frames_on, kill
from tests.shim.pod_kit import hardening


@pytest.fixture
def serve(space, pod_host, stack):
    """Have a departure serve these calls of an engine that then hangs up, and return its answers."""

    def run(departure, *calls):
        engine, line = socket.socketpair()
        stack.enter_context(engine).sendall(b"".join(frames.frame(frames.K_CALL, records.pack(one)) for one in calls))
        engine.shutdown(socket.SHUT_WR)
        with line:
            departure.serve(line.fileno())
        return [frames.unpack(payload) for _, payload in frames_on(engine)]

    return run


def save_call(images=""):
    streams = {"tty": [], "key": "", "names": [], "shared": False, "relayed": [], "trapped": False, "in_turns": []}
    rest = {"first": 0, "scratch": Scratch(), "wrappers": b"", "patience": 1, "streamed": False}
    return SavePartCall(op="save", images=images, argv=[], timeout=20, **streams, **rest)


def departure_of(root, host):
    return part.Departure(root, host, hardening(), usual={}, watch=PathWatch(), history="", shared=None)


@pytest.mark.parametrize(
    ("code", "change", "reason"),
    [
        ("", lambda space, root: kill(root), "it has just ended"),
        ("", lambda space, root: setattr(space, "system_v", (0, 0, 1)), "System V"),
        ("os.openpty()", lambda *_: None, "it has made a terminal of its own"),
    ],
)
def test_a_part_that_cannot_leave_is_refused(space, pod_host, serve, code, change, reason):
    departure = departure_of(space.python(code).pid, pod_host)
    change(space, departure.root)
    (reply,) = serve(departure, save_call())
    assert reason in reply["text"]


def test_criu_is_started_again_for_a_part_that_was_between_two_tasks(space, pod_host, serve, tmp_path, monkeypatch):
    departure, results = departure_of(space.cat().pid, pod_host), [None, None, 0.25]
    monkeypatch.setattr(departure.tree, "dump", lambda *_: results.pop(0))
    monkeypatch.setattr(departure, "_finish", lambda *_: 0)
    (reply,) = serve(departure, save_call(str(tmp_path)))
    assert (reply["ok"], reply["parent"]) == (True, 250_000)


@pytest.mark.parametrize(("resumes", "outcome"), [(True, "resumed"), (False, "replaced")])
def test_a_streamed_part_is_resumed_or_replaced_but_never_both(space, pod_host, monkeypatch, resumes, outcome):
    departure, outcomes = departure_of(space.cat().pid, pod_host), []
    departure.tree.undo.on_rollback("its stop", lambda: outcomes.append("resumed"))
    departure._replace_later = lambda: outcomes.append("replaced")
    monkeypatch.setattr(part.verdict, "may_resume", lambda _: resumes)
    departure.serve(os.open(os.devnull, os.O_RDONLY))
    assert outcomes == [outcome]


def test_a_sender_serves_its_line_and_ends_with_it(space, pod_host, monkeypatch):
    shim, keep_only = os.getpid(), part.pod_processes.keep_only
    monkeypatch.setattr(part.pod_processes, "keep_only", lambda *fds: os.getpid() == shim or keep_only(*fds))
    monkeypatch.setattr(part.syscalls, "set_name", lambda _: None)
    engine, line = socket.socketpair()
    with engine:
        engine.sendall(frames.frame(frames.K_CALL, records.pack(save_call())))
        engine.shutdown(socket.SHUT_WR)
        sender = part.send_off(space.cat().pid, line.detach(), pod_host, hardening(), {}, PathWatch(), "", None)
        assert [kind for kind, _ in frames_on(engine)] == [frames.K_REPLY]
    assert exit_code(sender) == 0


@pytest.mark.parametrize("has_ended", [True, False])
def test_a_dump_waits_a_while_for_the_senders_of_parts(space, clock, monkeypatch, has_ended):
    clock.give_to(part)
    monkeypatch.setattr(part, "_PAUSE_S", 1.0)
    root, sender = space.cat().pid, space.named("omview-part").pid
    if has_ended:
        kill(sender)
    assert {task.pid for task in part.tasks_without_senders()} == ({root} if has_ended else {root, sender})


def test_the_deputys_program_is_replaced_only_if_it_differs(tmp_path):
    path, inodes = os.fsencode(tmp_path / "deputy"), []
    for program in (b"one", b"one", b"two"):
        part._install_program(path, program)
        inodes.append(os.stat(path).st_ino)
    assert inodes[0] == inodes[1] != inodes[2]
    assert (tmp_path / "deputy").read_bytes() == b"two"
