"""The command palette: what it offers in a situation, and which offers match what is typed."""

from __future__ import annotations

import msgspec

from omcore.types import replace
from omview import when
from omview.commands import ALL, HIDDEN, Command, Situation, by_id, of_screen, on_tagged, why_not
from omview.model.cluster import job_label
from omview.model.process_rows import EVERY_ORDER

OTHER_WORDS = {
    "sort": "order rank top",
    "output": "logs stdout stderr tail print",
    "attach": "terminal console foreground",
    "drain": "reboot shutdown maintenance evacuate empty",
    "block": "cordon uncordon",
    "shell": "ssh login exec bash terminal",
    "kill": "signal terminate delete end",
    "renice": "priority",
    "move": "migrate send",
    "moves": "migrations log",
    "decisions": "log events",
    "history": "past yesterday night",
    "jobs": "queue waiting tasks",
    "retry": "rerun requeue again",
    "sessions": "who logins users",
    "filter": "search grep",
    "find": "search",
    "run": "start launch submit",
    "memory": "ram rss",
    "user": "users owner who",
    "lock": "pin",
    "stop": "pause resume continue",
    "sockets,": "lsof describe inspect ports",
    "theme": "colours colors dark light",
    "quit": "exit",
}
"""Search synonyms for words in command titles."""


class Offer(msgspec.Struct, frozen=True):
    """One line of the palette."""

    command: Command
    title: str
    note: str  # what it does, or why it cannot be done now
    able: bool
    screen: str = ""  # where it works, if that is another screen
    needs_row: bool = False  # something must be chosen there first


def offers(now: Situation) -> list[Offer]:
    """Return the palette's entries for this screen, with job and node names filled in; unavailable ones say why."""
    found = []
    job = job_label(now.job) if now.job else ""
    for command in of_screen(now.screen):
        reason = why_not(command, now)
        many = f"the {now.tagged} tagged" if on_tagged(command, now) else ""
        if not command.name or reason == HIDDEN or ("{job}" in command.name and not (many or job)):
            continue
        undo = f": {now.undo}" if now.undo else ""
        node, home = many or now.node_name or "this node", "" if many else now.home_name
        title = command.name.format(job=many or job, node=node, home=home, undo=undo)
        note = f"not now: {reason}" if reason else command.help if command.help.lower() != title.lower() else ""
        found.append(Offer(command, title, note, not reason))
    return found


def further(now: Situation) -> list[Offer]:
    """Return the offers shown only in searches: commands of other screens or for a row, and unbound sort orders."""
    known = {offer.command.name for offer in offers(now)}
    found = []
    for screen in ("processes", *ALL):
        for command in of_screen(screen):
            needs_row = command.group in ("job", "session") or (command.group == "shown" and command.when is when.rows)
            reason = "" if needs_row else why_not(command, replace(now, screen=screen, tagged=0, rows=1))
            if not command.name or command.name in known or reason == HIDDEN or command.group == "everywhere":
                continue
            known.add(command.name)
            title = command.name.format(job="a job", node=now.node_name or "this node", home="its node", undo="")
            note = f"not now: {reason}" if reason else f"on {by_id(f'go.{screen}').help}"
            found.append(Offer(command, title, note, not reason, screen, needs_row))
    for order in EVERY_ORDER[3:]:
        command = replace(by_id("show.order"), action=f"order_by({order!r})", keys=("",), yields=True)
        found.append(Offer(command, f"Sort processes by {order}", "on Processes", True, "processes"))
    return found


def search(found: list[Offer], text: str) -> list[Offer]:
    """Return the offers that contain every typed word or a synonym of it.

    Offers for this screen come first, led by those that start with the text. Unavailable offers come last.
    """
    words, start = text.lower().split(), text.lower().strip()
    ranked = []
    for offer in found:
        own = f"{offer.title} {offer.note}".lower()
        others = " ".join(OTHER_WORDS.get(word, "") for word in offer.title.lower().split())
        if all(word in own or f" {word}" in f" {others}" for word in words):
            literal = all(word in own for word in words)
            # Newer commands rank lower, so that familiar searches keep their first result.
            place = not offer.able, bool(offer.screen), not literal, not own.startswith(start), offer.command.yields
            ranked.append((place, offer))
    return [offer for _, offer in sorted(ranked, key=lambda pair: pair[0])]
