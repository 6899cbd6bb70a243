"""The holder: PID 1 of a lab. Its network namespace is the switch, the hosts' inits are its children.

Because it is PID 1 of a PID namespace, nothing of the lab survives it: the kernel kills every process below,
and namespaces, mounts and links go with the last process in them.
"""

from __future__ import annotations

import os
import selectors
import signal
import socket
from contextlib import suppress
from pathlib import Path
from typing import NoReturn

from omcore.errors import LabError, OmError
from omcore.host.linux import syscalls
from omcore.setup.lab import cgroups, host, own_disks, record
from omcore.setup.lab import namespaces as ns
from omcore.setup.lab.cluster_plan import LabPlan, host_name, host_uptime_s, provision_states
from omcore.setup.lab.plumbing import ended_children, leave, receive, report, run_ip
from omcore.setup.lab.record import LabStatus

_STAGE = "stage"
_NAMESPACES = syscalls.CLONE_NEWNS | syscalls.CLONE_NEWNET | syscalls.CLONE_NEWUTS | syscalls.CLONE_NEWIPC


def hold(plan: LabPlan, status: LabStatus, channel: socket.socket) -> NoReturn:
    """Run as the lab's PID 1: create the bridge and the hosts, then reap children until the parent (keeper) exits."""
    signal.signal(signal.SIGTERM, signal.SIG_DFL)  # the keeper's; ignored by the kernel for a PID 1
    code = 1
    try:
        inits = _build(plan, status, channel)
        _reap(inits, channel)
        _clean_up(plan)
        code = 0
    except OmError as error:
        report(channel, kind="error", text=error.text, hint=error.hint)
    except OSError as error:
        report(channel, kind="error", text=f"{error.filename or 'the kernel'}: {error.strerror}")
    finally:
        leave(code)


def _build(plan: LabPlan, status: LabStatus, channel: socket.socket) -> dict[int, int]:
    """Create, connect and start all hosts; return their numbers by the PID of their init in our namespace."""
    syscalls.unshare(_NAMESPACES)
    syscalls.mount("none", "/", "none", syscalls.MS_REC | syscalls.MS_SLAVE)
    syscalls.mount("proc", "/proc", "proc", syscalls.MS_NOSUID | syscalls.MS_NODEV | syscalls.MS_NOEXEC)
    if plan.own:
        own_disks.make(plan)
    stage = _prepare_states(plan)
    sockets = {number: _spawn(plan, status, number, channel) for number in plan.numbers}
    inits = {_init_pid(sock): number for number, sock in sockets.items()}
    _wire(plan, inits)
    for sock in sockets.values():
        sock.send(b"go")
    for sock in sockets.values():
        sock.recv(1)  # comes when that host has taken its state from the stage, or is gone
        sock.close()
    if stage:
        syscalls.unmount(stage)
    return inits


def _prepare_states(plan: LabPlan) -> str:
    """Create all engines' keys on a private tmpfs and return its path; "" with a custom engine command."""
    if plan.engine_command:
        return ""
    stage = os.path.join(plan.directory, _STAGE)
    os.mkdir(stage, 0o700)
    syscalls.mount("tmpfs", stage, "tmpfs", syscalls.MS_NOSUID | syscalls.MS_NODEV, "mode=0700")
    child = os.fork()
    if child == 0:  # in a child, which takes the memory of the crypto library with it
        code = 1
        try:
            provision_states(Path(stage), [host_name(number) for number in plan.numbers])
            code = 0
        finally:
            leave(code)
    if os.waitpid(child, 0)[1] != 0:
        raise LabError("the keys of the engines could not be made", "see the messages above")
    return stage


def _spawn(plan: LabPlan, status: LabStatus, number: int, channel: socket.socket) -> socket.socket:
    """Fork the init of a host into namespaces of its own; returns the socket on which it waits for us."""
    ours, theirs = socket.socketpair()
    ours.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
    groups = status.hosts[number - 1].cgroup
    child = os.fork()
    if child:
        theirs.close()
        return ours
    code = 1
    try:
        cgroups.join(groups)
        syscalls.unshare(_NAMESPACES | syscalls.CLONE_NEWPID)
        ns.shift_uptime(host_uptime_s(number))
        if os.fork() == 0:
            host.live(plan, number, channel, theirs)
        code = 0
    except OSError as error:
        text = f"the namespaces of {host_name(number)} cannot be made: {error.strerror}"
        report(channel, kind="error", text=text)
    finally:
        leave(code)


def _init_pid(sock: socket.socket) -> int:
    """Return the PID of a host's init, from the credentials of its first byte."""
    data, pid = receive(sock)
    if not data:
        raise LabError("a host of the lab ended before it had begun", "try again")
    return pid


def _wire(plan: LabPlan, inits: dict[int, int]) -> None:
    """Create a bridge, and a veth link from it to each host's eth0."""
    lines = ["link set lo up", "link add switch type bridge", "link set switch up"]
    for pid, number in inits.items():
        lines.append(f"link add port{number} type veth peer name eth0 netns {pid}")
        lines.append(f"link set port{number} master switch up")
    run_ip(plan.ip, lines)


def _reap(inits: dict[int, int], channel: socket.socket) -> None:
    """Reap children and report hosts that end, until the lab's supervisor (keeper) exits."""
    ring, bell = socket.socketpair()
    for end in (ring, bell):
        end.setblocking(False)
    signal.signal(signal.SIGCHLD, lambda *_: None)
    signal.set_wakeup_fd(ring.fileno(), warn_on_full_buffer=False)
    with selectors.DefaultSelector() as selector:
        selector.register(bell, selectors.EVENT_READ)
        selector.register(channel, selectors.EVENT_READ)
        while True:
            for pid in ended_children():
                if pid in inits:
                    report(channel, kind="host-ended", number=inits.pop(pid))
            for key, _ in selector.select():
                if key.fileobj is channel:  # the keeper never writes, so this is EOF
                    return
                bell.recv(4096)


def _clean_up(plan: LabPlan) -> None:
    """Clean up the lab after its keeper was killed."""
    with suppress(ProcessLookupError):
        os.kill(-1, signal.SIGKILL)
    with suppress(ChildProcessError):
        while True:
            os.waitpid(-1, 0)
    record.sweep(Path(plan.directory))
