"""Runs the shim's code in the test's own process, on real child processes, with neither root nor CRIU."""

import contextlib
import os
import platform
import select
import signal
import struct
import subprocess
import sys

import pytest

from omcore.capture import criu_images, failures, pod_processes, protobuf
from omcore.capture.kinds.proc_view import stat_files
from omcore.capture.pod_terminal import Pty
from omcore.host.linux import procfs, ptrace, syscalls
from omcore.protocol import frames
from omcore.shim.lifecycle import criu, series
from omcore.shim.undo_log import segment_writer
from tests.support.waiting import wait_for

ON_X86 = pytest.mark.skipif(platform.machine() != "x86_64", reason="uses the registers of x86-64")
UNFILTERED = pytest.mark.skipif(procfs.status("self").get("Seccomp") != "0", reason="seccomp forbids injected calls")


class PodEnded(BaseException):
    """The shim has exited."""


class Space:
    """Stands in for the namespaces of a pod, whose processes are those that the test starts.

    The shim signals every process that it sees, waits for any child, and mounts file systems.  Each test of such code
    needs a space, also if it only expects a refusal: a bug must not reach the machine.
    """

    def __init__(self, patch, directory):
        self.system_v = (0, 0, 0)
        self._shim, self._directory = os.getpid(), directory
        self._foreign = set(procfs.children(self._shim))
        self._started = []
        self._kill, self._waitpid, self._exit = os.kill, os.waitpid, os._exit
        self._stats, self._status = procfs.stats, procfs.status_or_empty
        patch.setattr(os, "kill", self._signal)
        patch.setattr(os, "killpg", lambda group, number: self._signal(-group, number))
        patch.setattr(os, "waitpid", self._wait)
        patch.setattr(os, "_exit", self._end)
        patch.setattr(procfs, "pids", self.pids)
        patch.setattr(procfs, "stats", self._stats_in_pod)
        patch.setattr(procfs, "status_or_empty", self._status_in_pod)
        patch.setattr(pod_processes, "system_v", lambda _: self.system_v)
        patch.setattr(pod_processes, "count_from", lambda _: None)
        patch.setattr(pod_processes, "TRAP_NOTE", str(directory / "trapped"))
        patch.setattr(criu, "_KDAT", str(directory / "criu.kdat"))
        patch.setattr(series, "IN_JOB", str(directory / "engine.sock"))
        patch.setattr(stat_files, "start", raising(PermissionError(1, "it needs a /run of its own")))
        patch.setattr(segment_writer, "tops_of", self._tops_of)
        patch.setattr(syscalls, "mount", raising(PermissionError(1, "nothing is mounted in this test")))
        patch.setattr(failures, "unsent", [])
        patch.setattr(failures, "_reported", set())

    def start(self, *command, **options):
        options = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.DEVNULL} | options
        self._started.append(subprocess.Popen(command, bufsize=0, process_group=0, **options))
        return self._started[-1]

    def cat(self, **options):
        """Start a process that waits for input."""
        process = self.start("cat", **options)
        assert echoes(process)
        reaches(process.pid, "S")
        return process

    def python(self, code, then="os.read(0, 1)", **options):
        """Start a process that has run `code`, and now is in `then`."""
        program = f"import os\n{code}\nos.write(1, b'!')\n{then}"
        process = self.start(sys.executable, "-I", "-S", "-c", program, **options)
        assert process.stdout.read(1) == b"!"
        reaches(process.pid, "S")
        return process

    def named(self, name, code=""):
        return self.python(f"os.write(os.open('/proc/self/comm', os.O_WRONLY), b'{name}')\n{code}")

    def pids(self):
        return [pid for child in self._children() for pid in procfs.family(child)]

    def close(self):
        while children := self._children():
            for pid in reversed(self.pids()):
                with contextlib.suppress(ProcessLookupError, ChildProcessError):
                    self._kill(pid, signal.SIGKILL)
                    for thread in set(procfs.threads(pid)) - {pid}:
                        self._waitpid(thread, ptrace.WALL)
            for pid in children:
                while os.WIFSTOPPED(self._waitpid(pid, 0)[1]):
                    ptrace.let_go(pid)
        for process in self._started:
            with process:
                process.returncode = 0

    def _children(self):
        return [pid for pid in procfs.children(self._shim) if pid not in self._foreign]

    def _signal(self, target, number):
        tasks = self._stats(pid for pid in self.pids() if pid != os.getpid())
        if not (chosen := [task.pid for task in tasks if target in (-1, task.pid, -task.pgid)]):
            raise ProcessLookupError
        for pid in chosen:
            self._kill(pid, number)

    def _wait(self, pid, options):
        if pid != -1:
            return self._waitpid(pid, options)
        news = (self._waitpid(child, options | os.WNOHANG) for child in self._children())
        return next((one for one in news if one[0]), (0, 0))

    def _end(self, status):
        if os.getpid() != self._shim:
            self._exit(status)
        raise PodEnded(status)

    def _stats_in_pod(self, pids):
        found = self._stats(pids)
        for task in found:
            task.ppid = 1 if task.ppid == self._shim else task.ppid
        return found

    def _status_in_pod(self, of):
        status = self._status(of)
        return status | {"TracerPid": "1"} if status.get("TracerPid") == str(self._shim) else status

    def _tops_of(self, directory):
        """Each directory of the test's own stands for a file system."""
        inside = os.path.relpath(directory, self._directory).split("/")[0]
        return [] if inside == ".." else [str(self._directory / inside)]


class Clock:
    """Takes the place of `time` in the modules that it is given to."""

    def __init__(self, patch):
        self.now, self._patch = 1000.0, patch

    def give_to(self, *modules):
        for module in modules:
            self._patch.setattr(module, "time", self)

    def monotonic(self):
        return self.now

    def thread_time(self):
        return 0.0

    def sleep(self, seconds):
        self.now += seconds


class LoosePty(Pty):
    """A terminal that does not become the controlling one of the test's session."""

    def __init__(self):
        self.master, self.slave = os.openpty()
        os.set_blocking(self.master, False)
        self.path, self.front = os.ttyname(self.slave), 0

    def foreground(self):
        return self.front

    def set_foreground(self, pgid):
        self.front = pgid


def reaches(pid, states):
    wait_for(lambda: procfs.state(pid) in states)


def readable(fd):
    poll = select.poll()
    poll.register(fd, select.POLLIN)
    assert poll.poll(20_000)
    return fd


def echoes(cat):
    cat.stdin.write(b"?")
    return os.read(readable(cat.stdout.fileno()), 1) == b"?"


def stop(pid):
    os.kill(pid, signal.SIGSTOP)
    reaches(pid, "T")


def kill(pid):
    """Leave a zombie."""
    os.kill(pid, signal.SIGKILL)
    os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)


def hold(pid):
    ptrace.hold(pid)
    ptrace.stop_of(pid)
    return pid


def exit_code(pid):
    return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])


def is_traced(pid):
    return procfs.status(pid)["TracerPid"] != "0"


def frames_on(sock):
    """Return the kind and payload of each frame that waits on a socket."""
    data = b""
    with contextlib.suppress(BlockingIOError):
        while piece := sock.recv(1 << 20):
            data += piece
    return list(frames.Splitter().feed(data))


def write_image(images, name, *messages):
    encoded = map(protobuf.message, messages)
    criu_images.write(images, name, bytes(8) + b"".join(struct.pack("<I", len(one)) + one for one in encoded))


def raising(error):
    def fail(*_, **__):
        raise error

    return fail
