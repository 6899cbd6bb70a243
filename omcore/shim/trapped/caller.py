"""A thread that has stopped in front of a trapped call."""

from __future__ import annotations

import os
import struct
from collections.abc import Callable

from omcore.capture import pod_processes
from omcore.capture.tracing.detours import CALL_BYTES
from omcore.forwarding.call_connection import HERE
from omcore.host.linux import procfs, ptrace
from omcore.shim.trapped.table import Place

X86 = ptrace.MACHINES["x86_64"]
_WORDS = struct.Struct(f"<{X86.size // 8}Q")
_ARGUMENTS = [X86.places[name] // 8 for name in ("first", "second", "third", "fourth", "fifth", "sixth")]
_NO_CALL, _LONGEST_PATH, _LONGEST_ADDRESS, _MOST_LINKS = 2**64 - 1, 4096, 128, 40

RUNS, RUNS_TO_ITS_END, WAITS, IS_POSTPONED = range(4)
"""What the tracer does with a caller: resume it, also stop it behind the call, await the deputy, or try again later."""
HELD = -1
"""In the place of an error number: the call must not be made yet."""
DeputyCall = list[str | int | bytes]
"""The name of a call in `forwarding/call_connection.py`, and its arguments."""


class Caller:
    """Reads a trapped call.  The methods raise OSError if the thread has been killed."""

    def __init__(self, thread: int, number: int, arguments: list[int], names: dict[int, str]) -> None:
        self.thread, self.number, self.arguments = thread, number, arguments
        self.name = names.get(number, "")

    @property
    def pid(self) -> int:
        """The thread's process."""
        return int(procfs.read(self.thread, "status").partition(b"\nTgid:")[2].partition(b"\n")[0])

    def signed(self, index: int, bits: int = 32) -> int:
        """Return an argument as a signed number."""
        half = 1 << bits - 1
        return (self.arguments[index] + half) % (2 * half) - half

    def memory(self, address: int, size: int) -> bytes:
        """Return up to `size` bytes of the thread's memory."""
        return pod_processes.peek(self.thread, address % (1 << 62), size)

    def text(self, index: int) -> str:
        """Return the string to which an argument points."""
        return os.fsdecode(self.memory(self.arguments[index], _LONGEST_PATH).partition(b"\0")[0])

    def socket_address(self) -> bytes:
        """Return the address of a connect(), bind(), sendto() or sendmmsg(); empty if it has none."""
        if self.name == "sendmmsg":
            place, size = struct.unpack("QI", self.memory(self.arguments[1], 12))
        else:
            place, size = self.arguments[4:6] if self.name == "sendto" else self.arguments[1:3]
        return self.memory(place, min(size & 0xFFFFFFFF, _LONGEST_ADDRESS)) if place else b""

    def file(self, index: int) -> str:
        """Return what /proc calls the descriptor in an argument; "" if it is not open."""
        try:
            return os.readlink(f"/proc/{self.thread}/fd/{self.signed(index)}")
        except OSError:
            return ""

    def path_at(self, place: Place, leaves_alone: Callable[[str], bool] | None, follows: bool) -> str:
        """Return the `resolved` path in a call's arguments; "" if it is one that the shim `leaves_alone`."""
        descriptor, name = place
        directory = "" if descriptor is None or self.signed(descriptor) == HERE else self.file(descriptor)
        path = self.resolved(self.text(name), directory, follows=follows, stops=leaves_alone)
        return "" if leaves_alone and leaves_alone(path) else path

    def resolved(
        self,
        path: str,
        directory: str = "",
        follows: bool = True,
        stops: Callable[[str], bool] | None = None,
        visit: Callable[[str], None] | None = None,
        last_links: list[str] | None = None,
    ) -> str:
        """Return a path as the thread means it, without symbolic links; one at its end stays unless it `follows`.

        A relative path starts from `directory`, or the working directory.  The walk ends early where it `stops`.
        `visit` is called before each step.  `last_links` gets the links that are followed at the path's end.
        """
        root = os.readlink(f"/proc/{self.thread}/root").rstrip("/")
        start = root if path.startswith("/") else directory or os.readlink(f"/proc/{self.thread}/cwd")
        done, names, links = "", f"{start}/{path}".rstrip("/").split("/")[::-1], 0
        if start.startswith("/") and not (stops or visit):  # /proc names it without links
            done, names = start.rstrip("/"), path.rstrip("/").split("/")[::-1]
        while names and links < _MOST_LINKS and not (stops and stops(done)):
            if (name := names.pop()) in ("", ".", ".."):
                done = done.rpartition("/")[0] if name == ".." else done
                continue
            if done == "/proc" and name in ("self", "thread-self"):
                name = str(self.thread)
            if visit:
                visit(f"{done}/{name}")
            try:
                target = os.readlink(f"{done}/{name}") if names or follows else ""
            except OSError:
                target = ""
            if not target:
                done = f"{done}/{name}"
                continue
            links += 1
            if last_links is not None and not any(names):
                last_links.append(f"{done}/{name}")
            names += reversed(target.split("/"))
            done = root if target.startswith("/") else done
        return done or "/"


class TrappedThread(Caller):
    """Also changes the call, since the thread has stopped for us.  The methods raise SeizeError too."""

    def __init__(self, thread: int, names: dict[int, str]) -> None:
        self._registers = ptrace.registers(thread, X86)
        words = _WORDS.unpack(self._registers)
        super().__init__(thread, X86.get(self._registers, "asked"), [words[index] for index in _ARGUMENTS], names)

    def answer(self, result: int) -> None:
        """Skip the call, and let it return `result`."""
        self.change(asked=_NO_CALL, result=result % 2**64)

    def postpone(self) -> None:
        """Skip the call, and put the thread back in front of it.  There it can take signals, and be moved."""
        self.change(asked=_NO_CALL, result=self.number, pc=X86.get(self._registers, "pc") - CALL_BYTES)

    def change(self, **values: int) -> None:
        """Give the thread the registers that it came with, except for these."""
        ptrace.set_registers(self.thread, X86.put(self._registers, **values))

    def result(self) -> int:
        """Return the result of the call, once the kernel has made it."""
        return ptrace.register(self.thread, X86, "result")
