"""System calls that a held process makes for the shim, and the code space that it gets for detours."""

import contextlib
import errno
import mmap
import os
import resource
import signal

import pytest

from omcore.capture import pod_processes
from omcore.capture.kinds.memory.calls_inside import AgentSession
from omcore.capture.tracing import detours, in_child
from omcore.capture.tracing.agent import PRIVATE_ANONYMOUS, CallFailed, DescriptorPasser
from omcore.host.linux import procfs, ptrace, syscalls
from omcore.host.linux.ptrace import SeizeError
from tests.support.capturekit import PAGE, x86_only

NO_FILE, CLOSED = 2**64 - 1, 900


@pytest.fixture
def child(children):
    return children.holding().stop()


def page_in(agent, protection=3):
    return agent.map(0, PAGE, protection, PRIVATE_ANONYMOUS, NO_FILE, 0)


def test_a_process_makes_calls_and_then_goes_on_as_it_was(child):
    before = procfs.read(child.pid, "maps"), os.listdir(f"/proc/{child.pid}/fd")
    with AgentSession(child.pid) as agent:
        agent.open("socket", 1, 1, 0)
        assert agent.read(agent.argument(b"data"), 4) == b"data"
        with pytest.raises(CallFailed) as caught:
            agent.call("close", CLOSED)
    assert caught.value.errno == errno.EBADF
    assert (procfs.read(child.pid, "maps"), os.listdir(f"/proc/{child.pid}/fd")) == before
    assert child.say("hello") == "hello\n"


def test_a_process_without_an_instruction_for_calls_is_refused(child, monkeypatch):
    monkeypatch.setattr(ptrace.Architecture, "find_call", lambda self, code: -1)
    with pytest.raises(SeizeError, match="no system call instruction"), AgentSession(child.pid):
        pass


def test_the_mappings_are_searched_once_for_many_agents_and_again_if_the_vdso_has_changed(child, monkeypatch):
    read, names = procfs.read, []
    monkeypatch.setattr(procfs, "read", lambda pid, name, *more: names.append(name) or read(pid, name, *more))
    for _ in range(5):
        with AgentSession(child.pid) as agent:
            at = agent._at
    assert names.count("maps") == 1
    pod_processes.poke(child.pid, at, bytes(2))
    with contextlib.suppress(SeizeError), AgentSession(child.pid) as agent:  # some kernels have no second instruction
        assert agent._at != at
    assert names.count("maps") == 2


def test_a_call_that_faults_is_an_error_and_does_not_kill_the_process(child):
    with AgentSession(child.pid) as agent:
        agent._at = 0
        with pytest.raises(SeizeError, match=f"cannot make a call: signal {signal.SIGSEGV}"):
            agent.call("close", CLOSED)
    assert child.say("hello") == "hello\n"


REPLACEMENTS = {
    "descriptor": lambda agent, page: agent.replace(CLOSED, 5, 0),
    "mapping": lambda agent, page: agent.replace_mapping(page, PAGE, page + 1),
}


@pytest.mark.parametrize("replace", REPLACEMENTS.values(), ids=REPLACEMENTS)
def test_a_replacement_that_fails_is_an_error(child, replace):
    with AgentSession(child.pid) as agent, pytest.raises(CallFailed):
        replace(agent, page_in(agent))


def test_a_process_that_cannot_be_left_as_it_was_is_an_error(child):
    with pytest.raises(CallFailed, match="Bad file descriptor"), AgentSession(child.pid) as agent:
        agent.call("close", agent.open("socket", 1, 1, 0))


class Passer(DescriptorPasser):
    """One that needs no /run of a pod."""

    def __init__(self):
        self.path = "passer"
        self._fd = syscalls.listen_at(self.path)


def test_descriptors_are_passed_until_the_process_has_no_room(monkeypatch, children, keep, tmp_path):
    monkeypatch.chdir(tmp_path)
    pid, passer, file = children.holding().stop().pid, keep(Passer()), keep(os.memfd_create("passed"))
    resource.prlimit(pid, resource.RLIMIT_NOFILE, (8, 8))
    with AgentSession(pid) as agent:
        (number,) = agent.take(passer, [file])
        assert os.readlink(f"/proc/{pid}/fd/{number}").startswith("/memfd:passed")
        with pytest.raises(SeizeError, match="Too many open files"):
            agent.take(passer, [file] * 5)


def test_the_error_of_a_short_lived_child_is_the_callers():
    assert in_child.run(os.getppid) == os.getpid()
    with pytest.raises(OSError, match="invalid literal"):
        in_child.run(lambda: int("x"))


def test_code_space_is_mapped_once(child):
    with AgentSession(child.pid):
        first = detours.take_room(child.pid, 10)
    assert detours.take_room(child.pid, 10) == first + 10


def test_the_programs_own_anonymous_code_is_no_room_for_detours(child):
    with AgentSession(child.pid) as agent:
        page = page_in(agent, protection=5)
        assert not page <= detours.take_room(child.pid, 10) < page + mmap.PAGESIZE
        assert pod_processes.peek(child.pid, page, 16) == bytes(16)


@x86_only
def test_a_loop_that_is_interrupted_again_uses_the_same_detour(child):
    machine, places = ptrace.MACHINES["x86_64"], []
    with AgentSession(child.pid):
        inline = machine.put(ptrace.registers(child.pid, machine), pc=0x1000)
        for _ in range(2):
            detours.Detours().restart(child.pid, inline, 7, (7, [0, 0, 5, 0]))
            places.append(machine.get(ptrace.registers(child.pid, machine), "pc"))
    assert places[0] == places[1] != 0x1000
