"""The engine's side of its helper, a process of root's that acts with the rights of one user at a time.

So the kernel decides what is allowed.  Only root's engine for all users needs a helper; others act as themselves.
"""

from __future__ import annotations

import contextlib
import socket
import struct
from collections.abc import Sequence
from typing import Any

from omcore.errors import OmError
from omcore.host.forking.client import ForkClient
from omcore.protocol import frames
from omcore.types import Account
from omcore.users import actions

ACTION_S = 60.0
"""Default timeout of an action; most take 2 ms."""
_LENGTH = struct.Struct(">I")


class Helper:
    """The helper process: it forks a child for each action.  Methods block for milliseconds; thread-safe."""

    def __init__(self, whole: bool = False) -> None:
        """The process starts on first use.  With `whole`, it also loads the engine code that `run_as.py` needs."""
        self._client = ForkClient("users.whole_helper" if whole else "users.helper")

    def begin(
        self, account: Account | None, action: str, descriptors: Sequence[int] = (), **words: Any
    ) -> socket.socket:
        """Start an action as `account` (None: as the engine); answers come on the returned socket.

        The caller closes the socket.
        """
        who = [account.uid, account.gid, list(account.groups)] if account else None
        body = frames.pack({"as": who, "cgroups": list(account.cgroups) if account else [], "deed": action, **words})
        try:
            with contextlib.ExitStack() as on_failure:
                ours = on_failure.enter_context(self._client.fork())
                ours.settimeout(ACTION_S)
                socket.send_fds(ours, [_LENGTH.pack(len(body))], list(descriptors))
                ours.sendall(body)
                on_failure.pop_all()
        except OSError as error:
            raise OmError(
                "The engine cannot act as its users: its helper does not answer.", "See its log: omview doctor"
            ) from error
        return ours

    def ask(
        self,
        account: Account | None,
        action: str,
        descriptors: Sequence[int] = (),
        patience: float = ACTION_S,
        **words: Any,
    ) -> dict[str, Any]:
        """Do an action within `patience` seconds; return the child's answer.  Raises OmError if it did not work."""
        with self.begin(account, action, descriptors, **words) as sock:
            sock.settimeout(patience)
            said = b""
            try:
                while more := sock.recv(65536):
                    said += more
            except TimeoutError:
                text = f"The engine's helper for its users was not done within {patience:g} s."
                raise OmError(text, "Is this machine very busy? Try again.") from None
            except OSError:
                pass  # it is gone
        if not said:
            raise OmError("The engine cannot act as its users: its helper failed.", "See its log: omview doctor")
        answer: dict[str, Any] = frames.unpack(said)
        return answer

    def close(self) -> None:
        """End the helper; running children continue."""
        self._client.close()


def signal(helper: Helper | None, account: Account | None, pid: int, start: int, signum: int) -> int:
    """Send a signal as this user; return errno.  Signal 0 only asks."""
    if helper is None or account is None:
        return actions.signal(pid, start, signum)
    return int(helper.ask(account, "signal", pid=pid, start=start, signum=signum)["errno"])


def renice(helper: Helper | None, account: Account | None, pid: int, start: int, nice: int) -> int:
    """Set the niceness of a process as this user; return errno."""
    if helper is None or account is None:
        return actions.renice(pid, start, nice)
    return int(helper.ask(account, "renice", pid=pid, start=start, nice=nice)["errno"])


def read(helper: Helper | None, account: Account | None, pid: int, start: int) -> int:
    """Check whether this user may read the memory of a process; return errno."""
    if helper is None or account is None:
        return actions.read(pid, start)
    return int(helper.ask(account, "read", pid=pid, start=start)["errno"])
