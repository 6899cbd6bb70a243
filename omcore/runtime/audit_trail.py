"""Writes the engine's audit entries: requests with their results, and refused or dropped traffic."""

from __future__ import annotations

import hashlib
import os
import re
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from omcore.common.audit import Audit, Value, read_rights
from omcore.common.text import USER_LIMIT, clean
from omcore.config import Config
from omcore.errors import NotTrusted, OmError, ProtocolError, Refused
from omcore.keys.guard import MessageVerdict
from omcore.keys.keys import fingerprint
from omcore.keys.node_directory import State
from omcore.language.node_settings import MOST_WORDS
from omcore.protocol import messages, requests
from omcore.protocol.codec import Codec
from omcore.runtime.known_nodes import Cluster
from omcore.types import Actor, JobId, NodeId
from omcore.users.accounts import actor_of, person_of

_ROUTINE = (messages.AskDeputies, messages.JoinCalls)  # asked again and again, and refused during each move
RIGHTS = ("share", "invites", "guests", "homes", "root_peers", "remote_pull", "may_host", "views", "users")
"""The settings that say who may do what."""


class AuditTrail:
    """The audit log of one engine, with readable names for nodes and users."""

    def __init__(self, state: State, cluster: Cluster, audit: Audit) -> None:
        self._state = state
        self._cluster = cluster
        self._audit = audit
        self.note = audit.note
        self._dropped: Counter[tuple[NodeId, MessageVerdict]] = Counter()

    def key(self, node: NodeId) -> str:
        """Return the fingerprint of a node's current key."""
        return fingerprint(bytes.fromhex(self._state.roster.key(node)))

    def refused(self, key: NodeId, address: str) -> None:
        """Log a connection attempt whose key was refused."""
        shown = fingerprint(bytes.fromhex(key))
        cut = any(self._state.roster.key(node) == key for node in self._cluster.infos)
        why = "it is a member that is cut off for now" if cut else "its key is not in the roster"
        self._audit.note_seldom("refused", key=shown, address=address, why=why)

    def hung_up(self, uid: int, why: str) -> None:
        """Log that the control socket closed a user's connection."""
        self._audit.note_of(_user(uid, refused=True), "refused", actor=_who(actor_of(uid)), via="local", why=why)

    def started(self, actor: Actor, job: JobId, name: str, node: NodeId) -> None:
        """Log that a local user has started a job."""
        self._audit.note_of(
            _user(actor.uid), "started", actor=_who(actor), job=job, name=name, node=self._cluster.name(node)
        )

    def rights(self, config: Config) -> None:
        """Log the permission settings if they have changed since the last start."""
        noted = [_rights(Config()), *(line for line in read_rights(self._state.directory) if line["event"] == "rights")]
        if (now := _rights(config))["digest"] != noted[-1].get("digest"):
            self.note("rights", **now)

    def dropped(self, counts: Counter[tuple[NodeId, MessageVerdict]]) -> None:
        """Log newly dropped messages; `counts` has the totals per member since the start."""
        new = counts - self._dropped
        for (node, why), count in new.items():
            self._audit.note_of(
                _node(node, refused=True),
                "dropped",
                node=self._cluster.name(node),
                key=self.key(node),
                why=why.value,
                count=count,
            )
        if new or len(self._dropped) != len(counts):
            self._dropped = Counter(counts)

    @contextmanager
    def order(self, sender: NodeId, question: Any) -> Iterator[None]:
        """Log another node's request and its result."""
        match question:
            case messages.Forward() | messages.CheckpointOrder():
                told = _forwarded_fields(question.request)
            case messages.SignalHere():
                told = {"what": "signal", "target": f"process {question.key.pid}", "signal": question.signum}
            case messages.AdoptHere():
                told = {"what": "adopt", "target": f"process {question.key.pid}", "to": clean(question.to, 80)}
            case messages.ReniceHere():
                told = {"what": "renice", "target": f"process {question.key.pid}", "to": str(question.nice)}
            case messages.TellTerminal():
                told = {"what": "tell", "target": f"process {question.key.pid}"}
            case messages.LookInside():
                told = {"what": "look inside", "target": f"process {question.key.pid}"}
            case messages.SetNode():
                told = {"what": "set", "target": self._cluster.me.name, "to": _joined(question.words)}
            case messages.AskDrain() if question.what not in ("look", "plan"):
                told = {"what": clean(question.what, 16), "target": self._cluster.me.name}
            case messages.RestartNow():
                told = {"what": "restore", "target": question.by.job}
            case messages.Launch():
                told = {"what": "launch", "target": question.job}
            case _:
                told = None
        with self._result(
            told,
            question,
            lambda refused: _node(sender, refused),
            actor=_who(getattr(question, "actor", None)),
            via=self._cluster.name(sender),
            key=self.key(sender),
        ):
            yield

    @contextmanager
    def request(self, actor: Actor, message: Any) -> Iterator[None]:
        """Log a local user's request and its result."""
        told = _request_fields(message)
        with self._result(
            told, message, lambda refused: _user(actor.uid, refused), actor=_who(actor), via="local", key=""
        ):
            yield

    @contextmanager
    def _result(
        self,
        told: dict[str, str | int] | None,
        message: object,
        source: Callable[[bool], str],
        actor: str,
        via: str,
        key: str,
    ) -> Iterator[None]:
        """Log an action with its result, and a query only if it is refused."""
        result = "cancelled"
        try:
            yield
            result = "done"
        except OmError as error:
            result = f"refused: {error.text}"
            if told is None and isinstance(error, Refused | NotTrusted) and type(message) not in _ROUTINE:
                what = re.sub(r"\B(?=[A-Z])", " ", type(message).__name__).lower()
                told = {"what": what, "target": getattr(message, "job", "")}
            raise
        finally:
            if told is not None:
                whose = source(result.startswith("refused"))
                self._audit.note_of(whose, "order", actor=actor, via=via, key=key, **told, result=result)


def _user(uid: int, refused: bool = False) -> str:
    """Return the name of a user's audit quota ("": unlimited).  Refusals have their own, so cannot displace actions."""
    return "" if uid in (0, os.getuid()) else f"user-{person_of(uid)}{'-refused' * refused}"


def _node(node: NodeId, refused: bool) -> str:
    return f"node-{node[:16]}{'-refused' * refused}"


def _rights(config: Config) -> dict[str, Value]:
    """Return the permission settings, with a digest that reveals changes even in a truncated list."""
    values = {name: getattr(config, name) for name in RIGHTS}
    shown = {name: " ".join(value) if isinstance(value, tuple) else value for name, value in values.items()}
    return {**shown, "digest": hashlib.blake2b(repr(values).encode(), digest_size=6).hexdigest()}


def _who(actor: Actor | None) -> str:
    """Format an actor for the audit log; "" for a node's own user."""
    if actor is None:
        return ""
    return f"{clean(actor.name, USER_LIMIT)} ({actor.uid})" if actor.name else f"uid {actor.uid}"


def _forwarded_fields(request: bytes, codec: Codec = requests.CONTROL) -> dict[str, str | int] | None:
    try:
        return _request_fields(codec.decode(request))
    except ProtocolError:
        return {"what": "nonsense", "target": ""}


def _request_fields(message: Any) -> dict[str, str | int] | None:
    """Return the audit fields of a request; None for a query."""
    match message:
        case requests.Migrate():
            return {"what": "migrate", "target": message.job, "to": message.to}
        case requests.MovePart():
            return {"what": "migrate", "target": f"process {message.pid} of {message.job}", "to": message.to}
        case requests.Adopt():
            return {"what": "adopt", "target": f"process {message.pid}", "to": message.to}
        case requests.AdoptAt():
            target = f"process {message.key.pid} of node {message.key.node}"
            return {"what": "adopt", "target": target, "to": message.to}
        case requests.CancelMove():
            return {"what": "cancel", "target": message.job}
        case requests.Resolve():
            choice = f"off {message.node}" if message.choice == "off" else message.choice
            return {"what": "resolve", "target": message.job, "choice": choice}
        case requests.Checkpoint():
            return {"what": "checkpoint", "target": message.job}
        case requests.Restore(dry=False):
            return {"what": "restore", "target": message.job, "to": message.on}
        case requests.SubmitList():
            return {"what": "queue", "target": clean(message.spec.name, 64) or "a list"}
        case requests.SubmitBatch():
            return {"what": "queue", "target": clean(message.label, 64) or "a batch job"}
        case requests.SteerBatch():
            index = "" if message.index is None else f"_{message.index}"
            return {"what": message.action, "target": f"batch job {message.number}{index}"}
        case requests.Retry():
            return {"what": "retry", "target": message.job}
        case requests.RetryTask():
            return {"what": "retry", "target": f"task {message.number} of {message.job}"}
        case requests.CancelTask():
            return {"what": "cancel", "target": f"task {message.number} of {message.job}"}
        case requests.CorrectTasks():
            return {"what": "queue", "target": f"corrected lines of {message.job}"}
        case requests.Save():
            return {"what": "save", "target": message.job}
        case requests.Suspend():
            return {"what": "suspend", "target": message.job}
        case requests.Resume(dry=False):
            return {"what": "resume", "target": message.job, "to": message.on}
        case requests.ResumeFile(dry=False):
            return {"what": "resume", "target": clean(message.path, 400)}
        case requests.Carry():
            return {"what": "resolve", "target": message.job, "choice": f"{message.word} here"}
        case requests.SetNode():
            return {"what": "set", "target": message.node, "to": _joined(message.words)}
        case requests.SetMap():
            return {"what": "set", "target": "map", "to": clean(message.map.source, 400)}
        case requests.SetJob():
            return {"what": "set", "target": message.job, "to": _joined(message.words)}
        case requests.Drain() if message.what not in ("look", "plan"):
            return {"what": clean(message.what, 16), "target": message.node}
        case requests.Lock():
            return {"what": "lock" if message.locked else "unlock", "target": message.job}
        case requests.Signal():
            return {"what": "signal", "target": message.job, "signal": message.signum}
        case requests.SignalProcess():
            target = f"process {message.key.pid} of node {message.key.node}"
            return {"what": "signal", "target": target, "signal": message.signum}
        case requests.Renice():
            target = f"process {message.key.pid} of node {message.key.node}"
            return {"what": "renice", "target": target, "to": str(message.nice)}
        case requests.AskInside():
            return {"what": "look inside", "target": f"process {message.key.pid} of node {message.key.node}"}
        case requests.Stop():
            return {"what": "stop", "target": "engine"}
        case requests.TellTerminal():
            return {"what": "tell", "target": f"process {message.key.pid} of node {message.key.node}"}
        case _:
            return None


def _joined(words: tuple[str, ...]) -> str:
    return clean(" ".join(words[:MOST_WORDS]), 400)
