"""Refuses a tree in which Landlock confines a thread.  Its rules cannot be read, so the copy would be free.

Nothing in /proc shows them.  But a confined thread may not inspect any process outside its rules.  So each thread is
made to call get_robust_list() on a *witness*, a process that it could inspect otherwise.
"""

from __future__ import annotations

import contextlib
import errno
import os
import select
import struct

from omcore.capture import failures, pod_processes
from omcore.capture.kind import ProcessTree
from omcore.capture.tracing import stops
from omcore.capture.tracing.agent import Agent, CallFailed
from omcore.common import credentials
from omcore.common.libc import libc
from omcore.host.linux import procfs, ptrace, syscalls
from omcore.host.linux.call_numbers import NATIVE
from omcore.host.linux.ptrace import SeizeError

TEXT = "{owner} is confined by Landlock, and would be free after a move"
HINT = "It can move when that process has ended."
NOTES = "/run/omview/confined"
"""In a pod: a directory for each thread that was found confined, so that preflight knows of it."""
_VERSION = 1  # the flag of landlock_create_ruleset() that only asks
_EXITS = {"x86_64": (62, "31ff b83c000000 0f05"), "aarch64": (183, "000080d2 a80b80d2 010000d4")}
_ADDRESS, _HEADERS_BYTES = 1 << 22, 120
_EXIT_MS = 5000
_CAP_SETPCAP = 8

Identity = tuple[int, int]
"""A real user and group."""


def refuse(tree: ProcessTree) -> None:
    """Raise `Refused` if a thread of the stopped tree is confined, or ValueError if one may be and cannot be asked."""
    for who, status in _ask(tree.tasks):
        if status["NoNewPrivs"] != "0" and not _inherits_switch(tree):  # Landlock requires that switch
            raise ValueError(f"{who} may be confined by Landlock, and cannot be asked")


def explain_failure(tasks: list[pod_processes.Task]) -> None:
    """Raise `Refused` if a thread of these stopped tasks is confined.  Such rules can make CRIU fail inside it."""
    with contextlib.suppress(OSError):  # a process has ended
        _ask(tasks)


def _ask(tasks: list[pod_processes.Task]) -> list[tuple[str, dict[str, str]]]:
    """Raise `Refused` for a confined thread.  Return the process and the status of each one that cannot be asked."""
    if libc.syscall(NATIVE["landlock_create_ruleset"], None, 0, _VERSION) < 0:
        return []
    witnesses: dict[Identity, int] = {}
    unasked = []
    try:
        for task in (task for task in tasks if not task.ended and _sees_us(task.pid)):
            who = f"{task.name} {task.pid}"
            answers = _answers(task.pid, witnesses)
            for thread in procfs.threads(task.pid):
                if thread not in answers:
                    unasked.append((who, procfs.status(thread)))
                elif not answers[thread]:
                    _note(thread)
                    raise failures.Refused(TEXT.format(owner=who), HINT)
    finally:
        for witness in witnesses.values():
            os.waitpid(witness, 0)
    return unasked


def _answers(pid: int, witnesses: dict[Identity, int]) -> dict[int, bool]:
    """Return whether each thread of a stopped process is free.  One with 32 bits or a filter may give no answer.

    All are held at once, since a wait for the whole process after each would take quadratic time.
    """
    threads, taken, answers = {one: procfs.status(one) for one in procfs.threads(pid)}, [], {}
    if unheld := [one for one, status in threads.items() if int(status["TracerPid"]) != os.getpid()]:
        stops.wait_until_stopped(pid)
    try:
        for thread, status in threads.items():
            with contextlib.suppress(SeizeError):
                if thread in unheld:
                    ptrace.hold(thread)
                    taken.append(thread)
                    stops.arrive(thread)
                answers[thread] = _is_free(thread, status, witnesses)
    finally:
        for thread in taken:
            ptrace.let_go(thread)
        if taken:
            stops.wait_until_stopped(pid)
    return answers


def _sees_us(pid: int) -> bool:
    """Return whether a process is outside of containers, which are refused for their namespaces."""
    return all(os.readlink(f"/proc/{pid}/ns/{one}") == os.readlink(f"/proc/self/ns/{one}") for one in ("user", "pid"))


def _note(thread: int) -> None:
    if pod_processes.is_fork_of_shim(os.getpid()):
        os.makedirs(f"{NOTES}/{thread}", exist_ok=True)


def _inherits_switch(tree: ProcessTree) -> bool:
    """Return whether all of a tree has `no_new_privs` from its parent, so that it is no evidence."""
    parent = procfs.stat(tree.root).ppid
    return (tree.rootless and parent == 1) or procfs.status_or_empty(parent).get("NoNewPrivs") == "1"


def _is_free(thread: int, status: dict[str, str], witnesses: dict[Identity, int]) -> bool:
    identity = int(status["Uid"].split()[0]), int(status["Gid"].split()[0])
    with Agent(thread, thread) as agent:

        def may_inspect(pid: int) -> bool:
            try:
                agent.call("get_robust_list", pid, 0, 0)
            except CallFailed as error:  # EFAULT comes after the check
                return error.errno != errno.EPERM
            return True

        if identity not in witnesses:
            if may_inspect(os.getpid()):
                return True
            witnesses[identity] = _witness(*identity)
        return may_inspect(witnesses[identity])


def _witness(uid: int, gid: int) -> int:
    """Return a zombie child of this user without privileges; raises OSError.

    It has executed a program, because nobody may inspect a fork of ours, and that must stay so.
    """
    if (child := os.fork()) == 0:
        try:
            _become_witness(uid, gid)
        finally:
            os._exit(1)
    ended, process = select.poll(), os.pidfd_open(child)
    ended.register(process, select.POLLIN)
    if not ended.poll(_EXIT_MS):  # its user can stop it
        os.kill(child, 9)
    os.close(process)
    end = os.waitid(os.P_PID, child, os.WEXITED | os.WNOWAIT)
    if end is None or end.si_status:
        os.waitpid(child, 0)
        raise OSError(errno.ENOEXEC, "no program can be started to test it for Landlock")
    return child


def _become_witness(uid: int, gid: int) -> None:
    pod_processes.keep_only()
    os.closerange(0, 3)
    os.chdir("/")
    if procfs.is_capable(_CAP_SETPCAP):
        syscalls.give_up_privileges()
    if (os.getuid(), os.getgid()) != (uid, gid):
        credentials.become(uid, gid, [])
    if uid:
        syscalls.pass_on()  # the holder of a system engine has capabilities that an execve() would keep
    try:
        program = os.memfd_create("omview-witness")
        os.write(program, _program_that_exits())
        os.execve(program, ["omview-witness"], {})
    except OSError, KeyError, NotImplementedError:  # vm.memfd_noexec forbids it
        os.execve("/bin/sh", ["sh", "-c", ""], {})


def _program_that_exits() -> bytes:
    """Return an ELF file that needs nothing of the pod's root, which may be on a distant home."""
    machine, digits = _EXITS[os.uname().machine]
    code = bytes.fromhex(digits)
    size, entry = _HEADERS_BYTES + len(code), _ADDRESS + _HEADERS_BYTES
    head = struct.pack("<7s9x2HI3QI6H", b"\x7fELF\2\1\1", 2, machine, 1, entry, 64, 0, 0, 64, 56, 1, 0, 0, 0)
    return head + struct.pack("<2I6Q", 1, 5, 0, _ADDRESS, _ADDRESS, size, size, 1 << 16) + code
