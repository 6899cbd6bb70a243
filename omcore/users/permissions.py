"""Checks what a user may do to a process, by asking the kernel as that user.  The answer is interpreted in
`omcore.users.rules`."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import os
from typing import Protocol

from omcore.common.paths import MOUNTS
from omcore.common.text import USER_LIMIT, clean
from omcore.config import Config
from omcore.errors import OmError, Refused, UsageError
from omcore.host.linux.proc import stat
from omcore.host.linux.user_name import user_name
from omcore.host.sensors.process_details import look_inside
from omcore.types import Account, Actor, NodeId, NodeInfo, ProcKey, ProcSection
from omcore.users import accounts, helper
from omcore.users.helper import Helper
from omcore.users.rules import QUESTIONS, ROOT, AccessKind, ProcessAction, listed, ruling, why_not_actor, why_not_run
from omcore.users.run_as import UserRunner
from omcore.users.visibility import Sight, proc_hides


class Nodes(Protocol):
    """The known nodes; see `runtime/known_nodes.py`."""

    me: NodeInfo

    def number(self, node: NodeId) -> int:
        """Return a node's number in the roster."""

    def name(self, node: NodeId) -> str:
        """Return a node's name."""


class Permissions:
    """Acts on behalf of users.  A system engine acts as the caller, through its helper; others act as themselves."""

    def __init__(self, system: bool, config: Config | None = None) -> None:
        self.system = system
        self._config = config or Config()
        self.helper = Helper() if system else None
        self._whole_helper = Helper(whole=True) if system else None

    def close(self) -> None:
        """Stop the helper processes that act as users."""
        for one in (self.helper, self._whole_helper):
            if one is not None:
                one.close()

    def as_user(self, account: Account | None) -> UserRunner:
        """Return an object that calls functions with this user's rights; None means the engine's own rights."""
        return UserRunner(self._whole_helper, account)

    def actor(self, uid: int) -> Actor:
        """Return the identity of a local user, as it is sent to other nodes."""
        return accounts.actor_of(uid)

    def admit(self, actor: Actor | None, me: str, sender: NodeId, number: int, name: str) -> None:
        """Raise `Refused` unless the sending node is trusted to speak for this user.

        `me` and `name` are what this node and the sender are called, `number` the sender's in the roster.
        """
        if not self.system:
            return  # a user's engine gives all members that user's rights
        if actor is None:
            raise Refused(
                f"{me} cannot act without a user: {name} did not say which user is asking.", "Is it up to date?"
            )
        trusted = listed(self._config.homes, sender, number)
        if (refusal := why_not_actor(actor, accounts.known(actor), me, name, trusted)) is not None:
            raise refusal

    def admitted(self, actor: Actor | None, sender: NodeId, cluster: Nodes) -> Actor:
        """Return the user to act as for another node's request; raises `Refused` if it may not speak for them."""
        self.admit(actor, cluster.me.name, sender, cluster.number(sender), cluster.name(sender))
        return actor if actor is not None and self.system else self.actor(os.getuid())

    def check_runs(self, actor: Actor) -> None:
        """Raise `Refused` unless this local user may run programs."""
        if self.system and (refusal := why_not_run(actor, accounts.known(actor), self._config.users)) is not None:
            raise refusal

    def sight(self, actor: Actor | None, blind: bool = False) -> Sight:
        """Return what a user may see of this machine's programs (None: users of other nodes).

        Users see their own in full, and others as /proc shows them (`blind`: not at all) or by name, per `views`.
        """
        if not self.system or (actor is not None and actor.uid == ROOT):
            return Sight()
        user = user_name(actor.uid) if actor is not None else ""
        return Sight(clean(user, USER_LIMIT), blind or self.hides, self.names_only)

    @property
    def hides(self) -> bool:
        """Whether /proc of this machine hides users' processes from each other, and so must we."""
        return self.system and proc_hides(MOUNTS.read_text(errors="replace"))

    @property
    def names_only(self) -> bool:
        """Whether users see others' programs by their names alone."""
        return self.system and self._config.views == "names"

    @property
    def any_may_host(self) -> bool:
        """Whether `may_pull` holds for every node, also for one that joins later."""
        return not self.system or self._config.remote_pull or "*" in self._config.may_host

    def may_pull(self, node: NodeId, number: int) -> bool:
        """Return whether other nodes may move one of this node's jobs to `node`."""
        return self.any_may_host or listed(self._config.may_host, node, number)

    def takes_root(self, node: NodeId, number: int) -> bool:
        """Return whether root's jobs are accepted from `node`."""
        return not self.system or listed(self._config.root_peers, node, number)

    def directory(self, account: Account, path: str) -> None:
        """Make a directory of the user's that the engine may use as well; raises OSError."""
        assert self.helper is not None
        number = int(self.helper.ask(account, "directory", path=path)["errno"])
        if number:
            raise OSError(number, os.strerror(number), path)

    def kill(self, account: Account, pidfd: int) -> None:
        """Have the helper kill a user's process.  The event loop calls this, so it does not wait for an answer."""
        assert self.helper is not None
        with contextlib.suppress(OmError):
            self.helper.begin(account, "kill", [pidfd]).close()

    def account(self, actor: Actor, gid: int | None = None) -> Account | None:
        """Return the account to use for an actor, or None for the engine's own.  Raises `Refused` if it is unknown."""
        if not self.system or actor.uid == ROOT:
            return None
        found = accounts.account_of(actor.uid, gid)
        if found is None:
            raise Refused(f"There is no user with the number {actor.uid} here.", "See: getent passwd")
        return found

    async def may(self, actor: Actor, action: ProcessAction, pid: int, start: int = 0) -> None:
        """Check that the actor may do this to a process (`start` in ticks since boot; 0: whichever has the PID).

        Raises `Refused` with the reason, or `UsageError` if the process has ended.  To guard against PID
        reuse, hold a pidfd or compare `start` again afterwards.
        """
        if self.system and actor.uid == ROOT:
            return  # root may become anybody; the engine's own capabilities are no measure of that
        account = self.account(actor)
        if QUESTIONS[action] is AccessKind.KILL:
            error = await asyncio.to_thread(helper.signal, self.helper, account, pid, start, 0)
        else:
            error = await asyncio.to_thread(helper.read, self.helper, account, pid, start)
        if (refusal := ruling(action, pid, error)) is not None:
            raise refusal

    async def look_inside(self, actor: Actor, key: ProcKey) -> tuple[ProcSection, ...]:
        """Return the details of a process, if the actor may inspect it; raises as `may`."""
        await self.may(actor, ProcessAction.EXAMINE, key.pid, key.start)
        found = await asyncio.to_thread(look_inside, key.pid)
        await self.may(actor, ProcessAction.EXAMINE, key.pid, key.start)  # another one may have got that PID meanwhile
        if not found or (now := stat(key.pid)) is None or now.start != key.start:
            raise UsageError("That process has ended.")
        return found

    async def signal(self, actor: Actor, pid: int, start: int, signum: int) -> None:
        """Send a signal as this actor, if it is still the process that was meant; raises as `may`."""
        if not 1 <= signum <= 64 or pid <= 1:
            raise UsageError("That process cannot be signalled.")
        account = self.account(actor)
        if self.system and account is None:
            account = accounts.owner_of(pid)
        error = await asyncio.to_thread(helper.signal, self.helper, account, pid, start, signum)
        if (refusal := ruling(ProcessAction.SIGNAL, pid, error)) is not None:
            raise refusal

    async def renice(self, actor: Actor, key: ProcKey, nice: int) -> None:
        """Set the niceness of a process as this actor; raises as `may`."""
        if not -20 <= nice <= 19:
            raise UsageError(f"Invalid niceness {nice}.", "Use a value from -20 to 19.")
        user = self.account(actor)
        error = await asyncio.to_thread(helper.renice, self.helper, user, key.pid, key.start, nice)
        if error == errno.EPERM and self.system and user is None:  # root's service may lack CAP_SYS_NICE
            owner = accounts.owner_of(key.pid)
            error = await asyncio.to_thread(helper.renice, self.helper, owner, key.pid, key.start, nice)
        if error == errno.EACCES:
            raise Refused("Lowering the niceness needs privileges.", f"On its node: sudo renice {nice} -p {key.pid}")
        if (refusal := ruling(ProcessAction.RENICE, key.pid, error)) is not None:
            raise refusal
