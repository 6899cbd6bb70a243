"""May this actor do that to this process?  The kernel is asked as that user; what its answer means is decided in
`omcore.host.users.rules`."""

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
from omcore.host.users import accounts, helper
from omcore.host.users.helper import Helper
from omcore.host.users.rules import QUESTIONS, ROOT, Deed, Question, listed, ruling, why_not_actor, why_not_run
from omcore.host.users.run_as import Owner
from omcore.host.users.visibility import Sight, proc_hides
from omcore.types import Account, Actor, NodeId, NodeInfo, ProcKey, ProcSection


class Nodes(Protocol):
    """The known nodes; see `runtime/cluster.py`."""

    me: NodeInfo

    def number(self, node: NodeId) -> int:
        """Its number in the roster."""

    def name(self, node: NodeId) -> str:
        """What it is called."""


class Permissions:
    """What an engine does for its users.  A system engine has a helper and acts as whoever asks; others as itself."""

    def __init__(self, system: bool, config: Config | None = None) -> None:
        self.system = system
        self._config = config or Config()
        self.helper = Helper() if system else None
        self._whole_helper = Helper(whole=True) if system else None

    def close(self) -> None:
        """End the helpers."""
        for one in (self.helper, self._whole_helper):
            if one is not None:
                one.close()

    def as_user(self, account: Account | None) -> Owner:
        """Return what does steps as this user; None: as the engine itself."""
        return Owner(self._whole_helper, account)

    def actor(self, uid: int) -> Actor:
        """A user of this machine, as he is told to other nodes."""
        return accounts.actor_of(uid)

    def admit(self, actor: Actor | None, me: str, sender: NodeId, number: int, name: str) -> None:
        """Return if another node's word for a user counts here; raises `Refused` with the reason.

        `me` and `name` are what this node and the sender are called, `number` the sender's in the roster.
        """
        if not self.system:
            return  # all of an engine of one user is his, and who is a member may do as he may
        if actor is None:
            raise Refused(
                f"{me} cannot act without a user: {name} did not say which user is asking.", "Is it up to date?"
            )
        trusted = listed(self._config.homes, sender, number)
        if (refusal := why_not_actor(actor, accounts.known(actor), me, name, trusted)) is not None:
            raise refusal

    def admitted(self, actor: Actor | None, sender: NodeId, cluster: Nodes) -> Actor:
        """As which user to do what another node asks for this one; raises `Refused` where its word does not count."""
        self.admit(actor, cluster.me.name, sender, cluster.number(sender), cluster.name(sender))
        return actor if actor is not None and self.system else self.actor(os.getuid())

    def check_runs(self, actor: Actor) -> None:
        """Return if programs are run for this user of this machine; raises `Refused`."""
        if self.system and (refusal := why_not_run(actor, accounts.known(actor), self._config.users)) is not None:
            raise refusal

    def sight(self, actor: Actor | None, blind: bool = False) -> Sight:
        """What this user sees of the machine's programs (None: users of other nodes).

        His own whole, others as /proc shows them to him (`blind`: not at all), or by their names, as `views` says.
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

    def may_pull(self, node: NodeId, number: int) -> bool:
        """Whether other nodes may order a job of this one to that node."""
        config = self._config
        return not self.system or config.remote_pull or listed(config.may_host, node, number)

    def takes_root(self, node: NodeId, number: int) -> bool:
        """Whether jobs of root are taken from this node."""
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
        """As whom to act for this actor; None: as the engine itself.  Raises `Refused` for a user nobody knows here."""
        if not self.system or actor.uid == ROOT:
            return None
        found = accounts.account_of(actor.uid, gid)
        if found is None:
            raise Refused(f"There is no user with the number {actor.uid} here.", "See: getent passwd")
        return found

    async def may(self, actor: Actor, deed: Deed, pid: int, start: int = 0) -> None:
        """Return if the actor may do this to the process (`start` in ticks since boot; 0: whoever has the PID now).

        Raises `Refused` with the reason, `UsageError` where the process has ended.  For what must not happen to
        another process of the same PID hold a pidfd, or compare `start` again, when it is done.
        """
        if self.system and actor.uid == ROOT:
            return  # root may become anybody; the engine's own capabilities are no measure of that
        account = self.account(actor)
        if QUESTIONS[deed] is Question.KILL:
            error = await asyncio.to_thread(helper.signal, self.helper, account, pid, start, 0)
        else:
            error = await asyncio.to_thread(helper.read, self.helper, account, pid, start)
        if (refusal := ruling(deed, pid, error)) is not None:
            raise refusal

    async def look_inside(self, actor: Actor, key: ProcKey) -> tuple[ProcSection, ...]:
        """What a process has, if the actor may look into it; raises as `may`."""
        await self.may(actor, Deed.EXAMINE, key.pid, key.start)
        found = await asyncio.to_thread(look_inside, key.pid)
        await self.may(actor, Deed.EXAMINE, key.pid, key.start)  # another one may have got that PID meanwhile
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
        if (refusal := ruling(Deed.SIGNAL, pid, error)) is not None:
            raise refusal

    async def renice(self, actor: Actor, key: ProcKey, nice: int) -> None:
        """Set the niceness of a process as this actor; raises as `may`."""
        if not -20 <= nice <= 19:
            raise UsageError(f"There is no niceness {nice}.", "It goes from -20 to 19.")
        user = self.account(actor)
        error = await asyncio.to_thread(helper.renice, self.helper, user, key.pid, key.start, nice)
        if error == errno.EPERM and self.system and user is None:  # root's service may lack CAP_SYS_NICE
            owner = accounts.owner_of(key.pid)
            error = await asyncio.to_thread(helper.renice, self.helper, owner, key.pid, key.start, nice)
        if error == errno.EACCES:
            raise Refused("Lowering the niceness needs privileges.", f"On its node: sudo renice {nice} -p {key.pid}")
        if (refusal := ruling(Deed.RENICE, key.pid, error)) is not None:
            raise refusal
