"""Saves and replaces a program, with the rights of its owner.  Started by `moves/adopting/hold.py`.

The program is held as a part is.  CRIU runs in the program's own namespaces, because the kernel lets nobody trace from
a new user namespace into its parent.
"""

from __future__ import annotations

import contextlib
import os
import signal
import sys
import time
from collections.abc import Iterator

import msgspec

from omcore.adoption import own_locks, pod_image, shared_ports
from omcore.adoption.yama import permission
from omcore.capture.failures import Refused
from omcore.capture.kind import BadMoment
from omcore.capture.tracing import stops
from omcore.host.linux import procfs, syscalls
from omcore.host.linux.kernel import yama
from omcore.host.linux.ptrace import SeizeError
from omcore.shim import answers
from omcore.shim.exec import CRIU_ENVIRONMENT
from omcore.shim.leaving.held_tree import Handler, HeldTree, serve
from omcore.shim.leaving.scripted_criu import ScriptedCriu
from omcore.shim.protocol import CompleteProgramCall, ReplaceProgramCall, SaveProgramCall


class Holder:
    """One attempt to save and replace a program.  `ancestor`: the connection that lets us trace it, or -1."""

    def __init__(self, root: int, start: int, ancestor: int) -> None:
        self._root, self._start, self._ancestor = root, start, ancestor
        self._frozen_at = 0.0
        self._moment = own_locks.Moment(lambda: procfs.family(root))
        self._images = -1
        self._rootless = os.geteuid() != 0
        self.tree = HeldTree(root, self._rootless, self._around, adopted=True)

    def _around(self) -> list[procfs.Stat]:
        parents = [task.ppid for task in procfs.stats([self._root]) if task.start == self._start]
        if not parents:
            return []
        return procfs.stats({*parents, *procfs.children(parents[0]), *procfs.family(self._root)})

    def save(self, call: SaveProgramCall) -> answers.ProgramSaved:
        """Write the program's images, and hold it."""
        if not (found := self.tree.tasks()):
            raise Refused("it has just ended")
        parent = call.parent if call.parent == found[0].ppid else 0  # another process may have its PID by now
        if self._rootless:
            os.makedirs(call.probes, exist_ok=True)
            os.chmod(call.probes, 0o770)  # so that a system engine can remove it through its group
            CRIU_ENVIRONMENT["XDG_RUNTIME_DIR"] = call.probes
        self._moment.wait()
        self._images = os.open(call.images, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        with self.tree.undo, _as_refusals():
            criu = ScriptedCriu(call.argv, call.timeout, in_pod=False)
            self._cover_new_children()
            self.tree.dump(criu, self._images, parent, call.patience, self._before_stop)
            self._moment.check()
        frozen_us, me = int((time.monotonic() - self._frozen_at) * 1e6), procfs.stat(os.getpid())
        return answers.ProgramSaved(frozen_us, me.pid, me.start)

    def _cover_new_children(self) -> None:
        if self._ancestor >= 0:
            permission.renew(self._ancestor)

    def _before_stop(self) -> bool:
        self._moment.wait()
        self._cover_new_children()
        self._frozen_at = time.monotonic()
        return True

    def complete(self, call: CompleteProgramCall) -> answers.ProgramCompleted:
        """Convert the images of the held program for a pod."""
        tree, images = self.tree, self._images
        with tree.undo, _as_refusals():
            size = pod_image.convert(images, procfs.stats(tree.pids), tree.carried, call.tree, self._rootless)
            tree.signals = stops.saved_signals(images, self._root)
            shared = shared_ports.share(tree.pids)
            tree.undo.on_rollback("the options of its sockets", lambda: shared_ports.keep(shared))
        return answers.ProgramCompleted(size)

    def replace(self, call: ReplaceProgramCall) -> None:
        """Replace the program with its deputy.  On failure it is unchanged and still held."""
        self.tree.disarm()
        deputy = call.deputy
        self.tree.replace(deputy.name, deputy.words, deputy.environment, code=deputy.code, keeps=deputy.keeps)


@contextlib.contextmanager
def _as_refusals() -> Iterator[None]:
    try:
        yield
    except BadMoment as error:
        raise Refused.for_now(str(error)) from error
    except (ValueError, SeizeError) as error:
        raise Refused(str(error)) from error


def _serve(holder: Holder, line: int) -> None:
    syscalls.set_name(b"omview-holder")
    syscalls.forbid_new_privileges()
    signal.pthread_sigmask(signal.SIG_BLOCK, (signal.SIGTERM, signal.SIGHUP, signal.SIGINT))  # it must roll back first
    handlers: dict[str, Handler] = {
        "save": (SaveProgramCall, holder.save),
        "complete": (CompleteProgramCall, holder.complete),
        "replace": (ReplaceProgramCall, holder.replace),
    }
    serve(line, handlers, holder.tree.undo.roll_back)


class Program(msgspec.Struct, frozen=True):
    """What a system engine wants held."""

    pid: int
    start: int
    below_su: bool


def as_owner(program: Program, line: int) -> None:
    """Serve a system engine, in a child of its helper."""
    if not (program.below_su or yama.scope()):  # then its owner may trace all that we must
        syscalls.pass_on(syscalls.CAP_CHECKPOINT_RESTORE)
    os.setsid()
    # CRIU runs a script from our /proc/PID/fd.  Its owner still cannot trace a process that has a capability.
    syscalls.set_dumpable()
    _serve(Holder(program.pid, program.start, ancestor=-1), line)


def main() -> None:
    """Serve the engine on the socket at descriptor 0."""
    _serve(Holder(*map(int, sys.argv[-3:])), 0)
    os._exit(0)  # the copy stays frozen until we have ended
