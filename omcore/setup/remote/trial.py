"""The step of `omview add` in which the new machine saves and restores a program, as `omview doctor` does."""

from __future__ import annotations

import os

from omcore.common import remedies
from omcore.common.paths import places_in_use
from omcore.common.ssh import Session
from omcore.common.text import clean
from omcore.errors import OmError
from omcore.host.criu import find_criu
from omcore.setup.local.doctor_trial import why_no_move
from omcore.setup.remote import installer
from omcore.setup.remote.install import INSTALL_S, InstallerSession, Say


def make_trial() -> None:
    """Run a trial move on the new machine and report any failure.  A later step reports a missing CRIU."""
    try:
        criu = find_criu(None, places_in_use().criu)
    except OmError:  # no home directory: the start of the engine says so
        criu = None
    failure = why_no_move(criu) if criu else ""
    restriction = remedies.user_namespaces() if failure and os.geteuid() else None
    installer.say(failure=failure, remedy=restriction[1] if restriction else "")


async def result_of_trial(session: Session, say: Say) -> str:
    """Return why no job can move on that machine, with the next step; "" if nothing failed."""
    answer = await InstallerSession(session, say).answer(INSTALL_S)
    if not (failure := clean(str(answer.get("failure", "")), 300).rstrip(".")):
        return ""
    remedy = clean(str(answer.get("remedy", "")), 1000)
    step = f"There: {remedy}" if remedy else f"See: omview --host {session.host} doctor"
    return f"But a trial move failed there: {failure}. {step}"
