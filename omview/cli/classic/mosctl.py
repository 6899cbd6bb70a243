"""`mosctl`: settings of this node, and metrics of any node."""

from __future__ import annotations

from omcore.common.text import clean
from omcore.errors import OmError
from omcore.language.node_settings import SPEED_LEAST, SPEED_MOST
from omcore.types import NodeView
from omview.cli.classic.arguments import Misuse, hosts, is_number, local, node_of, number, omview
from omview.cli.classic.figures import FLAGS, YARDSTICK, figure, is_up

GETS = {"getload": "load", "getspeed": "speed", "getmem": "mem", "getfree": "rmem", "getutil": "util"}
QUESTIONS = (*GETS, "status", "rstatus", "localstatus", "isup", "whois")
ORDERS = {
    **{flag: (flag, "on") for flag in FLAGS},
    **{no + flag: (flag, "off") for flag in FLAGS for no in ("no", "-")},
    **{word: (word,) for word in ("expel", "bring", "isolate", "rejoin")},
    "shutdown": ("isolate",),
    "opengrid": ("block", "off"),
    "closegrid": ("block", "on"),
}
"""The `omview node` arguments for each mosctl subcommand."""
GONE = {
    ("mfs", "nomfs"): "there is no MFS. Instead: omview run --files home|ship",
    ("getdecay", "setdecay"): "the balancer weighs the CPU time so far. Instead: omview job JOB hint cpu|io",
    ("setyard",): f"{YARDSTICK} is always omview's standard core. Instead: mosctl setspeed N",
    ("logmap", "nologmap"): "changes of the membership are always logged. Instead: omview audit",
    ("cngpri",): "there are no partner clusters. Instead: omview job JOB priority N",
}


def mosctl(words: list[str]) -> int:
    """Run one mosctl subcommand and return its exit code."""
    match words:
        case [subcommand, *_] if why := next((text for names, text in GONE.items() if subcommand in names), ""):
            raise OmError(f"{subcommand} has no meaning any more: {why}")
        case [subcommand, *node] if subcommand in QUESTIONS and len(node) < 2:
            return _answer(subcommand, *node)
        case [subcommand] if subcommand in ORDERS:
            return _set(*ORDERS[subcommand])
        case ["rejoin" | "opengrid" as subcommand, most]:
            return _set("max-guests", most) or _set(*ORDERS[subcommand])
        case ["gridguests", most]:
            return _set("max-guests", most)
        case ["setspeed", speed]:
            return _set(*speed_words(speed))
        case ["gridguests"]:
            limit = node_of(local().view).info.settings.guests_most
            print(limit if limit >= 0 else "auto")
        case ["getyard"]:
            print(YARDSTICK)
        case ["gettune"]:
            for price in local().prices:
                print(f"{price.node} {price.fixed_s:.3f} s {price.rate_bps / 1e6:.1f} MB/s")
        case _:
            raise Misuse(f"{' '.join(words)[:60]!a} is not understood" if words else "a verb is needed")
    return 0


def speed_words(word: str) -> tuple[str, str]:
    """Convert an openMosix speed to a node setting. Very low values, used to repel jobs, are raised to the minimum."""
    if word == "auto":
        return "speed", word
    speed = number(word, "a speed", 1, round(SPEED_MOST * YARDSTICK)) / YARDSTICK
    return "speed", str(max(SPEED_LEAST, speed))


def _set(*words: str) -> int:
    return omview("node", str(local().view.number), *words)


def _answer(subcommand: str, word: str = "") -> int:
    node = node_of(local().view, word or "0")
    if subcommand == "whois":
        print(clean([*hosts(node), node.name][0], 64) if is_number(word) else node.number)
        return 0
    if subcommand in GETS:
        print(figure(node, GETS[subcommand]))
    elif subcommand == "isup":
        print("yes" if is_up(node) else "no")
    else:
        print(_status(node))
    return 0 if is_up(node) else 1


def _status(node: NodeView) -> str:
    settings = node.info.settings
    flags = [flag for flag in (*FLAGS, "drain", "isolated") if getattr(settings, flag)]
    return ", ".join(("up", *flags, f"balance {'on' if settings.balance else 'off'}")) if is_up(node) else "down"
