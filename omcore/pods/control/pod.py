"""A pod as the engine sees it: the namespaces, the PID 1 (the *shim*) and the stdio of one copy of one job.

The shim is a small program of its own (`shim/main.py`) that outlives the engine.  `connection.py` starts it, finds
it again, and talks to it in the frames of `protocol/frames.py`.  The calls allowed in each phase:

    empty      configure, start, restore, retire           a pod may wait here, prepared, for as long as one likes
    running    feed..., signal, resize, acknowledge, system_v, pause, dump, retire
    frozen     undo, acknowledge, retire         the job is stopped; its relay state is in the images
    restored   resume, retire                    stopped; says nothing of its output before resume
    ended      next_task, acknowledge, end, retire

`feed`, `signal` and `resize` in another phase are ignored by the shim: after `undo` or `resume` send again from
`taken` and `signals_taken` on.  Between `dump` and its answer they are accepted and wait.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import os
import socket
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import msgspec

from omcore import older_wording
from omcore.capture.criu_images import MAX_RELAY, RELAY
from omcore.capture.temp_files.files import LIVE
from omcore.common.text import clean
from omcore.errors import (
    BUG,
    IN_A_MOMENT,
    NEEDS_CRIU,
    TRANSIENT,
    CheckpointFailed,
    CommandNotExecutable,
    CommandNotFound,
    CopyDiffers,
    ImageRefused,
    PodError,
    WrongProcessor,
)
from omcore.host.criu import (
    TCP,
    TO_PAGE_SERVER,
    Criu,
    Stdio,
    dump_argv,
    explain,
    fetch_argv,
    is_transient,
    probe_argv,
    restore_argv,
)
from omcore.pods.control.connection import PodConnection
from omcore.pods.control.spawn import (
    PAGES,
    short_name,
)
from omcore.protocol import frames, pieces
from omcore.shim.protocol import (
    AddressCall,
    BorrowCall,
    Call,
    CriuCall,
    DeputiesCall,
    DumpCall,
    ImagesCall,
    MemoryCall,
    NextCall,
    PartCall,
    PauseCall,
    Proof,
    RestoreCall,
    Selection,
    StartCall,
    WaiveCall,
)
from omcore.types import RunSpec

_PROBE_S = 60.0


class DumpReport(msgspec.Struct, frozen=True):
    """The size and timing of a finished dump."""

    image_bytes: int
    tasks: int
    criu_s: float
    cut_s: float  # draining pipes and writing the relay state


class Scratch(msgspec.Struct, frozen=True):
    """Selects the temporary files that move with a job: see `omcore/capture/temp_files/places.py`."""

    elsewhere: tuple[str, ...] = ()  # places that the destination does not share with home
    since: int = 0  # when the job began: nanoseconds since 1970 by the clock of its home
    others: tuple[str, ...] = ()  # paths there that other programs use

    def selection(self) -> Selection:
        """Return this as a field of a call."""
        return Selection(elsewhere=list(self.elsewhere), since=self.since, others=list(self.others))


class Pod(PodConnection):
    """The calls that an engine makes to a pod: start, dump, restore, resume."""

    brings_files = True  # False: `bring` has saved no more than the names of changed files on network mounts

    async def start(self, run: RunSpec, first: int = 0, history: str = "") -> int:
        """Start the job's root and return its host PID.  Raises PodError with the reason.

        `first` is its PID inside the pod, or 0 for the next free one.  `history` is its processor history, as text.
        """
        if not run.command:
            raise PodError("there is no command to run")
        numbers = {one.number for one in run.descriptors if 2 < one.number < 1 << 31}
        if len(numbers) != len(run.descriptors) or len(numbers) > pieces.MOST_DESCRIPTORS:
            raise PodError(f"a job can be given up to {pieces.MOST_DESCRIPTORS} different descriptors above 2")
        call = StartCall(
            op="start",
            run={
                "command": run.command,
                "cwd": run.cwd,
                "env": run.env,
                "tty": run.tty,
                "rows": run.rows,
                "cols": run.cols,
                "term": run.term,
                "umask": run.umask,
                "limits": run.limits,
                "first": first,
                "task": run.task,
                "batch": run.batch,
                "programs": run.programs,
                "processor": history,
                "ignored": run.ignored,
                "blocked": run.blocked,
                "settings": run.settings,
                "descriptors": [msgspec.structs.asdict(one) for one in run.descriptors],
            },
        )
        answer = await self.link.call(call)
        if not answer["ok"]:
            raise _start_error(answer)
        return self.root_pid

    async def next_task(self, after: int, task: int, command: tuple[str, ...], programs: tuple[str, ...]) -> bool:
        """Answer `TaskSucceeded` with another task, or with 0.  Return whether one has started; raises PodError."""
        call = NextCall(op="next", after=after, task=task, command=command, programs=programs)
        return bool((await self.link.call(call))["ok"])

    async def configure(self, address: str, gateway: str) -> None:
        """Set the IP address of the network interface that was moved into this empty pod; raises PodError."""
        answer = await self.link.call(AddressCall(op="address", address=address, gateway=gateway))
        if not answer["ok"]:
            raise PodError(f"the job's address cannot be set: {answer['text']}", answer["hint"])

    async def tap(self) -> list[int]:
        """Return a pidfd of the shim, the pod's tap and its tables of TCP sockets; the caller closes them.

        Raises OmError or OSError.
        """
        handed = await self._handed_over("tap", 3)
        return [os.dup(self.link.pidfd), *handed]

    async def before_freeze(self) -> None:
        """Let the shim record the system calls that a cgroup freeze would hide.  Older shims decline, harmlessly."""
        await self.link.call(Call(op="before_freeze"))

    async def quick_images(self) -> int:
        """Return a descriptor of a tmpfs for the next `dump`, freed at its last close.  Raises OmError or OSError."""
        if not (handed := await self._handed_over("quick_images", 1)):
            raise PodError("its pod did not return a directory")
        return handed[0]

    async def _handed_over(self, operation: str, most: int) -> list[int]:
        async with self._descriptor_socket() as sock:
            await self._checked_call(Call(op=operation))
            return socket.recv_fds(sock, 1, most)[1]

    @contextlib.asynccontextmanager
    async def _descriptor_socket(self) -> AsyncIterator[socket.socket]:
        async with self._handing:
            with socket.socket(socket.AF_UNIX) as sock, short_name(self.directory) as place:
                sock.setblocking(False)
                sock.connect(f"{place}/{PAGES}")
                yield sock

    async def probe(self) -> None:
        """Have CRIU probe the kernel's features in a pod that is still empty; raises PodError."""
        if self.criu is not None:
            argv = probe_argv(self.criu, self._userns)
            answer = await self.link.call(CriuCall(op="probe", argv=argv, timeout=_seconds(_PROBE_S)))
            if not answer["ok"]:
                raise _pod_error(answer)

    async def system_v(self) -> tuple[int, int, int]:
        """Count the running job's System V segments, queues and semaphore sets; raises PodError in other phases."""
        answer = await self.link.call(Call(op="system_v"))
        if not answer["ok"]:
            raise _pod_error(answer)
        segments, queues, semaphores = map(int, answer["counts"])
        return segments, queues, semaphores

    async def pause(self, seconds: int) -> None:
        """Freeze the running job for this long, or with 0 resume it; raises OmError.

        The job resumes early for a signal, for any call that needs it running, and when this connection ends.
        """
        await self._checked_call(PauseCall(op="pause", seconds=seconds))

    async def memory(self, count: str = "") -> tuple[int, int]:
        """Return the bytes that can be copied ahead and, for `count` "touched", those used since a call with "anew"."""
        answer = await self._checked_call(MemoryCall(op="memory", count=count))
        return int(answer["bytes"]), int(answer["touched"])

    async def ahead(self, images: Path) -> None:
        """Start serving copy-ahead rounds to the transfer worker that connects in this directory; raises OmError."""
        await self._checked_call(ImagesCall(op="ahead", images=str(images)))

    async def dump(
        self,
        images: Path | None,
        timeout: float,
        tcp: str = "",
        freezer: str = "",
        scratch: Scratch | None = None,
        ahead: bool = False,
        verify: bool = False,
        streamed: bool = False,
    ) -> DumpReport:
        """Dump the running job into the existing, absolute directory `images` and leave it stopped (phase frozen).

        `images` None: into the directory of `quick_images`.
        `timeout` in seconds > 0; `tcp` says what becomes of connections (`omcore.host.criu.TCP`).  With
        `freezer`, the cgroup in which the caller has frozen the job, the dump is lazy: most pages stay here, and go
        over the page stream that must have come to the pod already; until then the pod must live.
        `ahead`: `images` already holds pages that were copied ahead, which need not be saved again.
        `streamed`: the pages go to the transfer worker that listens in `images`.
        `verify`: record enough to compare all of the job's memory after the restore.
        `scratch`: which temporary files move with the job; None if the destination accepts none.  Raises
        CheckpointFailed, in which case the job keeps running unchanged or has ended.
        """
        argv = dump_argv(self._need_criu(), self._inner_root, self._key, self._userns, tcp, freezer)
        call = DumpCall(
            op="dump",
            images=str(images or ""),
            argv=[*argv, *(TO_PAGE_SERVER if streamed else ())],
            timeout=_seconds(timeout),
            tcp=tcp,
            lazy=bool(freezer),
            ahead=ahead,
            streamed=streamed,
            verify=verify,
            scratch=scratch.selection() if scratch else None,
        )
        answer = await self._checked_call(call)
        return DumpReport(answer["bytes"], answer["tasks"], answer["criu_s"] / 1e6, answer["cut_s"] / 1e6)

    async def calls(self) -> socket.socket:
        """Return a new socket for the system calls that a worker forwards to its job.  Raises OmError or OSError."""
        if not (handed := await self._handed_over("calls", 1)):
            raise PodError("its pod did not return a socket")
        return socket.socket(fileno=handed[0])

    async def need(self) -> tuple[str, bool, bool]:
        """Return why this worker should move to its job's node (or ""), whether it must, and whether for memory."""
        answer = await self._checked_call(Call(op="need"))
        return clean(str(answer.get("path", "")), 200), answer.get("vital") is True, answer.get("memory") is True

    async def waive(self, vital: bool) -> None:
        """Let this worker make the calls locally that cannot be forwarded; raises OmError."""
        await self._checked_call(WaiveCall(op="waive", vital=vital))

    async def borrow(self, job: str, lender: Pod) -> None:
        """Mount in this worker's pod the /tmp of its job, which runs in the pod `lender`; raises OmError or OSError."""
        handed = await lender._handed_over("lend", 1 + len(LIVE))
        try:
            async with self._descriptor_socket() as sock:
                socket.send_fds(sock, [b"f"], handed)
                await self._checked_call(BorrowCall(op="borrow", lender=job))
        finally:
            for fd in handed:
                os.close(fd)

    async def give_back(self) -> None:
        """Unmount the job's /tmp from this worker's pod; raises OmError while the worker has something open there."""
        await self._checked_call(Call(op="give_back"))

    async def part(self, inner: int, worker: bool = False, memory: bool = False) -> None:
        """Have the shim start moving one process out of the job as a part, over an open connection; see `part.py`."""
        answer = await self.link.call(PartCall(op="part", root=inner, worker=worker, memory=memory))
        if not answer["ok"]:
            raise _pod_error(answer)

    async def deputies(self, pids: list[int], wake: list[int]) -> tuple[str, bool]:
        """Return the state letters of the deputies with these PIDs in the job, "X" for none; raises OmError.

        Those in `wake` are resumed if they have stopped like their parts.  Also returns whether the pod can do that.
        """
        answer = await self._checked_call(DeputiesCall(op="deputies", pids=pids, wake=wake))
        return str(answer["states"]), answer.get("wakes") is True

    async def merge(self, images: Path) -> tuple[str, ...]:
        """Give the running job the scratch files of a part that has ended; returns notices for the user."""
        return tuple((await self._checked_call(ImagesCall(op="merge", images=str(images))))["told"])

    @property
    def userns(self) -> bool:
        """True if the job is an ordinary user's, in a user namespace."""
        return self._userns

    async def release_locks(self) -> None:
        """Make the frozen job release its file locks.  Raises CheckpointFailed."""
        await self._checked_call(Call(op="release_locks"))

    async def undo(self) -> str:
        """Resume the frozen job, or return a file whose lock it must first get back.  Raises CheckpointFailed."""
        return clean(str((await self._checked_call(Call(op="undo"))).get("awaited", "")), 200)

    async def restore(
        self, images: Path, timeout: float, verify: bool = False, last_copy: bool = False, free_bytes: int = 0
    ) -> float:
        """Restore a dumped job into this empty pod, stopped (phase restored); returns criu's own seconds.

        If the dump was lazy `fetching` is true afterwards, until the event Whole.  A copy that differs from the
        original is refused; with `last_copy` it is kept, and `told` says what differs.  `verify`: all of its memory
        must have been compared.  `free_bytes`: what a streamed job may take beside the memory that has arrived.
        Raises CheckpointFailed; the pod is then empty again, but better retired.
        """
        return await self._restore(images, timeout, Proof(verify=verify, last_copy=last_copy, free_bytes=free_bytes))

    async def rehearse(self, images: Path, timeout: float, destination: str = "") -> None:
        """Restore a job, compare it with the original, and empty the pod again.  Raises CheckpointFailed.

        `destination`: the kind of processor that the copy must fit.
        """
        await self._restore(images, timeout, Proof(rehearsal=True, destination=destination))

    async def _restore(self, images: Path, timeout: float, proof: Proof) -> float:
        try:
            stdio = await asyncio.to_thread(read_stdio, images)  # another node wrote it: it may be big
        except (OSError, ValueError, KeyError, TypeError, AttributeError) as error:
            raise CheckpointFailed("the image has no readable relay state", "", str(error)) from error
        argv = restore_argv(self._need_criu(), stdio, self._userns)
        fetch = fetch_argv(self._need_criu()) if stdio.lazy else []
        call = RestoreCall(op="restore", images=str(images), argv=argv, fetch=fetch, timeout=_seconds(timeout), **proof)
        answer = await self._checked_call(call)
        self.told = tuple(answer["told"])
        return float(answer["criu_s"]) / 1e6

    async def bring(self, images: Path) -> int:
        """Save an ended job's private temporary files in this directory; return their size, or 0 if none changed.

        Raises CheckpointFailed.
        """
        answer = await self._checked_call(ImagesCall(op="bring", images=str(images)))
        self.brings_files = answer.get("no_files") is not True
        return 0 if answer.get("empty") is True else int(answer["bytes"])

    async def resume(self) -> None:
        """Resume the restored job.  Raises CheckpointFailed if it is not restored."""
        await self._checked_call(Call(op="resume"))

    async def _checked_call(self, call: Call) -> dict[str, Any]:
        answer = await self.link.call(call)
        if not answer["ok"]:
            raise _checkpoint_error(answer)
        return answer

    def _need_criu(self) -> Criu:
        if self.criu is None:
            raise CheckpointFailed("there is no CRIU here", "Run `omview doctor --fix`.", code=NEEDS_CRIU)
        return self.criu


def read_stdio(images: Path) -> Stdio:
    """Return the streams that CRIU needs to restore these images; raises OSError, ValueError or KeyError."""
    # The directory is the job's owner's, who may put anything under that name.
    flags = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC
    with open(os.open(images / RELAY, flags), "rb") as file:
        data = file.read(MAX_RELAY + 1)
    if len(data) > MAX_RELAY:
        raise ValueError(f"{RELAY} is too large")
    state = frames.unpack(data)
    relay = state["relay"]
    at_end = tuple({"out": 1, "err": 2}.get(name, 0) for name, stream in relay["streams"].items() if stream[2])
    key = str(relay["pty"][0]) if relay["pty"] else ""
    if not all(c in "0123456789abcdef:" for c in key):
        raise ValueError("the terminal's name is damaged")
    tcp = state.get("tcp", "")
    if tcp not in TCP:
        raise ValueError("its TCP mode is unknown")
    # Paths only where the job has just left a process of this node; an engine that does not know them refuses them.
    inodes = tuple(name if isinstance(name, str) else int(name) for name in relay["inodes"])
    return Stdio(tuple(relay["tty"]), inodes, key, at_end, tcp, state.get("lazy") is True)


def _seconds(timeout: float) -> int:
    return max(1, round(timeout))


def _start_error(answer: dict[str, Any]) -> PodError:
    if "step" not in answer:
        return _pod_error(answer)
    why = os.strerror(answer["errno"])
    step, found = answer["step"], bool(os.path.exists(answer["subject"]))
    subject = clean(answer["subject"], 300)
    if step == "exec" and answer["errno"] == errno.ENOENT:
        if "/" in subject and found:
            return CommandNotExecutable(
                f"{subject}: its interpreter was not found", "See its first line: #!", missing=subject
            )
        hint = "Check the spelling, and PATH in the job's environment."
        return CommandNotFound(f"{subject}: command not found", hint, missing=subject)
    if step == "exec":
        return CommandNotExecutable(f"{subject}: {why}", "Is it a program, and may you run it?", missing=subject)
    if step == "cwd":
        hint = "The working directory must exist inside the pod; /run is empty there."
        return PodError(f"{subject}: {why}", hint, missing=subject)
    return PodError(f"cannot start the job ({step} {subject}): {why}")


def failure_code(answer: dict[str, Any]) -> str:
    """Return `OmError.code` for a shim's reply to a call that has failed."""
    if answer.get("bug"):
        return BUG
    if answer.get("log"):
        transient = is_transient(answer["log"])
    elif "transient" in answer or "momentary" in answer:
        transient = bool(answer.get("transient") or answer.get("momentary"))
    else:
        transient = older_wording.is_transient(answer.get("hint", ""))
    return TRANSIENT if transient else ""


def _pod_error(answer: dict[str, Any]) -> PodError:
    return PodError(answer["text"], answer["hint"], code=failure_code(answer))


def _checkpoint_error(answer: dict[str, Any]) -> CheckpointFailed:
    code = failure_code(answer)
    if answer.get("doctored"):
        return ImageRefused(answer["text"], answer["hint"], code=code)
    if answer.get("unfit"):
        return WrongProcessor(clean(answer["text"], 360), answer["hint"], code=code)
    if answer.get("differs"):
        hint = IN_A_MOMENT if code == TRANSIENT else "Leave it where it is, or try again when it no longer has that."
        return CopyDiffers(f"the copy would not be the same: {clean(answer['text'], 360)}", hint, code=code)
    log = answer["log"]
    if not log and answer.get("in_criu"):
        return CheckpointFailed(answer["text"], "Run `omview doctor`.", in_criu=True)
    if not log:
        return CheckpointFailed(answer["text"], answer["hint"], code=code)
    sentence, hint = explain(log)
    if answer["late"] if "late" in answer else older_wording.criu_was_late(answer["text"]):
        sentence = answer["text"]
    return CheckpointFailed(sentence, hint, log, in_criu=True, code=code)
