"""The openMosix commands, each with its implementation, usage line and omview equivalent."""

from __future__ import annotations

from importlib import import_module
from typing import NamedTuple


class Old(NamedTuple):
    """An openMosix command. `function` is "module.name" in this package; `before` is prepended to its arguments."""

    function: str
    usage: str
    new: str
    before: tuple[str, ...] = ()


_PLACE = "[-h|-ID|-jLIST|-b] [-F] [-l|-L|-k] [-c|-i] [-m MB] [-A MINUTES [-N COUNT]] COMMAND..."
_VERBS = (
    "[no]stay | [no]lstay | [no]block | [no]quiet | expel | bring | gettune | getyard | setspeed N"
    " | {whois|getload|getspeed|getmem|getfree|getutil|status|isup} [ID]"
)

COMMANDS = {
    "mosrun": Old("mosrun.mosrun", _PLACE, "omview run"),
    "runon": Old("mosrun.runon", "ID COMMAND...", "omview run --on NODE"),
    "runhome": Old("mosrun.mosrun", "COMMAND...", "omview run --max-moves 0", ("-h",)),
    "nomig": Old("mosrun.mosrun", "COMMAND...", "omview run --max-moves 0", ("-L",)),
    "cpujob": Old("mosrun.mosrun", "COMMAND...", "omview run --hint cpu", ("-c",)),
    "iojob": Old("mosrun.mosrun", "COMMAND...", "omview run --hint io", ("-i",)),
    "nodecay": Old("mosrun.mosrun", "COMMAND...", "omview run", ("-n",)),
    "slowdecay": Old("mosrun.mosrun", "COMMAND...", "omview run", ("-s",)),
    "fastdecay": Old("mosrun.mosrun", "COMMAND...", "omview run", ("-f",)),
    "migrate": Old("jobs.migrate", "PID|JOB ID|home|balance|out|checkpoint", "omview migrate"),
    "moskillall": Old("jobs.moskillall", "[-SIGNAL] [-JJOB]", "omview kill"),
    "mosbestnode": Old("jobs.mosbestnode", "[-n] [-m MB]", "omview best"),
    "mosctl": Old("mosctl.mosctl", _VERBS, "omview node"),
    "mps": Old("mps.mps", "[OPTIONS OF ps] [--ominfo]", "omview ps"),
    "mtop": Old("monitors.mtop", "[-u USER] [-p PID] [-i] [-d SECONDS] [-b [-n TIMES]]", "omview"),
    "mosmon": Old("monitors.mosmon", "[-w|-v|-V|-a] [-s|-m|-r|-u|-l|-L] [-d] [-t] [+ID]", "omview --keys mosmon"),
    "setpe": Old("maps.setpe", "-w [-c] [-p ID] [-f FILE] | -r [-f FILE] | -off", "omview add"),
    "showmap": Old("maps.showmap", "", "omview nodes"),
    "omdiscd": Old("maps.omdiscd", "[-n] [-i INTERFACE,...] [-m TTL]", "omview serve"),
    "tune": Old("tune.tune", "[-m MB] [ID...]", "omview node NODE price"),
    "mostestload": Old(
        "testload.mostestload", "[-t SECONDS] [-m MB] [--cpu SECONDS] [--read] [--write] [--iosize KB]", "omview run"
    ),
}


def run_old(name: str, words: list[str]) -> int:
    """Run an openMosix command and return its exit code. A usage error gives 1, as in openMosix."""
    from getopt import GetoptError

    from omcore.common import startup
    from omcore.errors import UsageError

    old = COMMANDS[name]
    usage = f"usage: {name} {old.usage}".rstrip()
    if words == ["--help"] or (words in (["-h"], ["-H"]) and name != "mps"):
        print(f"{usage}\ntoday: {old.new}")
        return 0
    startup.without_tls()
    module, _, function = old.function.partition(".")
    command = getattr(import_module(f"{__package__}.{module}"), function)
    startup.loaded()
    try:
        return command([*old.before, *words]) or 0
    except GetoptError as error:
        raise UsageError(f"{name}: {error.msg}", f"{usage}; today: {old.new}") from error
