"""Stores, changes and announces a node's runtime settings (`omview node`).

Each node owns its settings: changes are sent to it, and it checks the permission.  Other nodes act on its last
announcement; if that is out of date, the node itself refuses their requests.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import time
from collections.abc import Callable

import msgspec

from omcore.cluster.membership.greeting import Greeting
from omcore.common import stored
from omcore.common.file_server import deferred
from omcore.common.stored import replace_file
from omcore.common.text import clean
from omcore.errors import Refused, UsageError
from omcore.language.node_settings import changed, checked
from omcore.protocol import messages, requests
from omcore.runtime.context import Context
from omcore.runtime.handlers import Handlers
from omcore.types import NodeId, NodeSettings, replace

FILE, INVITER = "settings.json", "inviter.json"
ANSWER_S = 10.0
AGAIN_S = (2.0, 6.0)  # delays before an announcement is repeated, in case it was lost


class Inviter(msgspec.Struct, frozen=True):
    """The node through which this one has just joined.  It is saved, because joining can restart the engine."""

    node: NodeId


class NodeSettingsStore:
    """Keeps this node's settings, and forwards local requests to change those of other nodes."""

    def __init__(self, context: Context, greeting: Greeting, numbered: Callable[[], None]) -> None:
        """`numbered` publishes this node's changed info to the other nodes."""
        self._context = context
        self._greeting = greeting
        self._numbered = numbered
        self._inviter = stored.read(context.paths.state / INVITER, Inviter)
        self._load()

    def handlers(self) -> Handlers:
        return Handlers(
            nodes={messages.SetNode: self._answer},
            front_ends={
                requests.SetNode: lambda caller, request: self.ask(request.node, request.words, caller.actor.uid),
            },
        )

    @property
    def settings(self) -> NodeSettings:
        """This node's current runtime settings."""
        return self._context.settings

    def _load(self) -> None:
        """Load the node settings saved before the engine restarted."""
        path = self._context.paths.state / FILE
        found = stored.read(path, NodeSettings) or NodeSettings()
        if checked(found):
            self._context.settings = replace(found, reclaimed=bool(found.lend))  # until lending has checked
        else:
            stored.put_aside(path, stored.DAMAGED)

    @property
    def balances(self) -> bool:
        """Whether automatic balancing is on: the runtime setting if there is one, otherwise the configuration."""
        return self._context.config.balance if self.settings.balance is None else self.settings.balance

    @property
    def told(self) -> NodeSettings:
        """The settings as announced to other nodes, which do not know this node's configuration."""
        return replace(self.settings, balance=self.balances or self.settings.balance, prices=())

    # -- a new node

    def joined(self, inviter: NodeId) -> None:
        """Note that this node has joined a cluster, so that it will balance if its inviter does."""
        self._inviter = Inviter(inviter)
        with contextlib.suppress(OSError):  # it is needed only after a restart
            deferred(replace_file)(self._context.paths.state / INVITER, stored.encode(self._inviter), sync=False)

    def tick(self) -> None:
        """Follow the inviter as soon as its settings are known; called once a second."""
        context = self._context
        if self._inviter is None or not (info := context.cluster.infos.get(self._inviter.node)) or not info.serial:
            return
        with contextlib.suppress(UsageError):  # the disk is full, so try again
            if info.settings.balance and self.settings.balance is None:
                self._set(("balance", "on"))
            self._inviter = None
            with contextlib.suppress(OSError):
                deferred(os.unlink)(context.paths.state / INVITER)

    # -- changing them

    async def ask(self, word: str, words: tuple[str, ...], uid: int) -> str:
        """Change the settings of any node for a front end, and return a summary of them."""
        context = self._context
        key = context.cluster.find(word)
        if key != context.me:
            question = messages.SetNode(words)
            return (await context.ask_for_user(key, question, messages.Said, ANSWER_S)).text[:400]
        self.check_local(uid)
        return self._set(words)

    def check_local(self, uid: int) -> None:
        """Raise `Refused` if this local user may not change the node's settings."""
        if self._context.kind == "system" and uid != 0:
            raise Refused("Only root may change what this node does for all its users.", "Try it with sudo.")

    def check_sender(self, sender: NodeId) -> None:
        """Raise `Refused` if `sender` may not change this node's settings; a system engine requires a keyholder."""
        context = self._context
        if context.kind == "system" and sender not in context.state.roster.keyholders(time.time()):
            name = context.cluster.name(sender)
            raise Refused(
                f"{name} is not a keyholder: it may not change what {context.info.name} does.", "omview key share"
            )

    def _answer(self, sender: NodeId, question: messages.SetNode) -> messages.Said:
        """Handle another node's request to change this node's settings."""
        self.check_sender(sender)
        return messages.Said(self._set(question.words))

    def _set(self, words: tuple[str, ...]) -> str:
        settings, name = changed(self.settings, words), self._context.cluster.name(self._context.me)
        if settings != self.settings:
            self.put(settings)
            self._context.cluster.event("set", name, clean(" ".join(words), 200))
        return f"{name}: {', '.join(self._words()) or 'nothing is set; it takes guests, and balance is off'}"

    def _words(self) -> list[str]:
        prices = [f"prices: {len(self.settings.prices)}"] if self.settings.prices else []
        return [*(["balance"] if self.balances else []), *self.settings.words, *prices]

    def put(self, settings: NodeSettings, keep: bool = True) -> None:
        """Apply and announce new node settings.  Raises `UsageError`, changing nothing, if they cannot be saved.

        Without `keep` they are not saved, and last only until the engine stops.
        """
        context = self._context
        if settings == self.settings:
            return
        if keep:
            self._write(settings)
        self._context.settings = settings
        self.tell()
        context.changed()

    def reclaim(self, why: str) -> None:
        """Refuse other nodes' jobs while the machine's owner needs it.  An empty reason accepts them again."""
        if bool(why) != self.settings.reclaimed:
            self._context.settings = replace(self.settings, reclaimed=bool(why))
            self.tell()
            self._context.cluster.event("set", self._context.info.name, f"takes no guests: {why}" if why else "is lent")
            self._context.changed()

    def _write(self, settings: NodeSettings) -> None:
        path = self._context.paths.state / FILE
        try:
            deferred(replace_file)(path, stored.encode(settings), sync=False)
        except OSError as error:
            text = f"Cannot save the settings in {path.parent}: {error.strerror}."
            raise UsageError(text, "Check its free space and permissions.") from error

    def tell(self) -> None:
        """Announce this node's changed info to all nodes now, and again later in case the message is lost."""
        context = self._context
        self._numbered()
        serial = context.info.serial
        self._greet()
        context.spawn(self._greet_again(serial))

    async def _greet_again(self, serial: int) -> None:
        for pause in AGAIN_S:
            await asyncio.sleep(pause)
            if self._context.info.serial == serial:
                self._greet()

    def _greet(self) -> None:
        context = self._context
        self._greeting.greet([key for key in context.cluster.infos if key != context.me], want=False)
