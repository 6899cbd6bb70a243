"""The objects of a pod, in a `Space`, with the test as their engine.  A shell stands in for CRIU."""

import os
import resource
import socket

from omcore.host.linux import syscalls
from omcore.protocol import frames, records
from omcore.shim.lifecycle.pod import Pod
from omcore.shim.namespaces import Hardening, lock
from omcore.shim.protocol import JobStart
from omcore.shim.stdio import Relay
from tests.shim.kit import frames_on
from tests.support.waiting import wait_for


def hardening():
    return Hardening(userns=False, core=resource.getrlimit(resource.RLIMIT_CORE))


def run_spec(*command, **more):
    return JobStart(**{"command": command, "env": [f"PATH={os.defpath}"], "cwd": "/"} | more)


class Rig:
    def __init__(self, space, host, directory, stack):
        self.space, self.directory, self.hardening, self._stack = space, directory, hardening(), stack
        self.lock = self.own(lock(str(directory)))
        self._place = f"/proc/self/fd/{self.own(os.open(directory, os.O_PATH))}"  # a socket's path must be short
        self.pod = Pod(host, self.hardening, "", self.listen("pages"), self.lock, None)
        self.job = self.pod.job
        self.engine, theirs = socket.socketpair()
        stack.enter_context(self.engine).setblocking(False)
        theirs.setblocking(False)
        self.pod.engine.connect(theirs.detach()).greet(self.pod.state())
        self.heard()
        stack.callback(self._close)

    def own(self, fd):
        self._stack.callback(os.close, fd)
        return fd

    def listen(self, name):
        return self.own(syscalls.listen_at(f"{self._place}/{name}"))

    def connect(self, name):
        sock = self._stack.enter_context(socket.socket(socket.AF_UNIX))
        sock.connect(f"{self._place}/{name}")
        sock.setblocking(False)
        return sock

    def run(self, process=None, tty=()):
        """Make a process the running job.  The test keeps the job's ends of its streams."""
        process = process or self.space.cat()
        self.job.relay, self.job.root, self.job.phase = Relay([*tty]), process.pid, "running"
        return process

    def heard(self):
        self.pod.engine.link.send(None, stopped=0, status=None, quiet=True)
        return frames_on(self.engine)

    def reply(self):
        """Return the answer to the last call, or None."""
        return next((frames.unpack(payload) for kind, payload in self.heard() if kind == frames.K_REPLY), None)

    def call(self, op, **fields):
        self.pod.call(records.plain({"op": op, "id": 1, **fields}))
        return self.reply()

    def refusal(self, op, **fields):
        reply = self.call(op, **fields)
        assert reply is not None
        assert not reply["ok"]
        return reply["text"]

    def reap_until(self, condition):
        wait_for(lambda: self.pod.reaper.reap() or condition())

    def criu_ends(self):
        self.reap_until(lambda: self.pod.criu.run is None)
        return self.reply()

    def _close(self):
        if work := self.pod.criu.run:
            os.close(work.images)
        self.pod.dumper.criu_calls.close()
        self.pod.dumper.rounds.end()
        self.pod.files.watch.close()
        self.pod.engine.drop()
        self.job.forget()
