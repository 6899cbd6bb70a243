"""The calls that an engine makes to the pod of a worker: a part whose system calls are forwarded to its job."""

from __future__ import annotations

import os

from omcore.capture.failures import Refused
from omcore.forwarding import commands, places
from omcore.forwarding.memory import worker_memory
from omcore.host.linux import syscalls
from omcore.protocol import records
from omcore.shim import answers
from omcore.shim.lifecycle.engine import Engine
from omcore.shim.lifecycle.freezer import Freezer
from omcore.shim.lifecycle.job import Job
from omcore.shim.namespaces import note_mounts
from omcore.shim.protocol import BorrowCall, Call, WaiveCall


class WorkerCalls:
    """Passes an engine's calls on to the worker's forwarder, and stops the worker where that is needed."""

    def __init__(self, job: Job, engine: Engine, freezer: Freezer, userns: bool) -> None:
        self._forwarder, self._side_socket = job.forwarder, job.side_socket
        self._tracer = job.tracer
        self._engine, self._freezer, self._userns = engine, freezer, userns

    def connect(self, call: Call) -> None:
        """Give the engine a new socket that delivers the system calls which this worker forwards to its job."""
        if not self._forwarder.pid:
            raise Refused("it is not a worker")
        with open(self._side_socket.accept(), "wb") as stream, open(self._forwarder.new_line(), "wb") as line:
            syscalls.send_fds(stream.fileno(), [line.fileno()])
        self._engine.succeed(call)

    def need(self, call: Call) -> None:
        """Report whether the worker is blocked in a system call that can only be made on its job's node."""
        own = self._tracer.trapped.recall.need() if self._tracer.trapped else {}
        self._engine.succeed(call, records.convert(own or self._forwarder.ask(commands.NEED), answers.Need))

    def waive(self, call: WaiveCall) -> None:
        """Let system calls that cannot be forwarded run here, instead of waiting for a move to the job's node."""
        self._forwarder.ask(commands.WAIVE_ALL if call.vital else commands.WAIVE)
        if self._tracer.trapped:
            self._tracer.trapped.recall.waive(call.vital)
        self._engine.succeed(call)

    def borrow(self, call: BorrowCall) -> None:
        """Mount the job's temporary directories in the pod of its worker, which is on the same node."""
        with open(self._side_socket.accept(), "wb") as stream:
            os.set_blocking(stream.fileno(), False)
            handed = syscalls.receive_fds(stream.fileno(), places.MOST_DESCRIPTORS)
        try:
            if not self._forwarder.places.lender:
                self._freezer.change_worker(lambda pids: self._forwarder.borrow(call.lender, handed, pids))
                if self._forwarder.pages:
                    worker_memory.say(self._forwarder.places.link, worker_memory.HERE)
        finally:
            for fd in handed:
                os.close(fd)
        if not self._userns:
            note_mounts()
        self._engine.succeed(call)

    def give_back(self, call: Call) -> None:
        """Unmount the job's temporary directories from the worker's pod."""
        self._freezer.change_worker(self._forwarder.places.give_back)
        self._engine.succeed(call)
