"""Bringing CRIU to a machine that has none or an older one, while `omview add` installs omview there.

Our own CRIU includes its loader and libraries, so it runs on any Linux of the same architecture.  It is packed on the
machine where `omview add` is typed, and `omview seat` unpacks it on the other.  Otherwise it is fetched there.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import os
import platform
import re
from pathlib import Path
from typing import BinaryIO

import msgspec

from omcore.common.paths import find_paths, places_in_use, system_paths
from omcore.common.ssh import LOGIN_S, Session
from omcore.common.text import clean
from omcore.errors import OmError
from omcore.host.criu import find_criu
from omcore.host.private_criu import MINIMUM, NoCriu, dotted, prefix_version, settle, untested, workshop
from omcore.setup.local.criu.fetch import get_criu
from omcore.setup.local.criu.packed import packed, unpack
from omcore.setup.remote import installer
from omcore.setup.remote.install import INSTALL_S, InstallerSession, Say

MAX_BYTES = 200 * 1024 * 1024


class Parcel(msgspec.Struct, frozen=True):
    """A packed CRIU."""

    version: str
    data: bytes
    sha256: str


class Supply:
    """This machine's CRIU, packed once for all machines that are added together."""

    def __init__(self) -> None:
        self._packing: asyncio.Future[Parcel | None] | None = None
        self._fetching: asyncio.Future[None] | None = None

    async def stock(self, say: Say) -> None:
        """Get CRIU for this machine, if it has none: a job could not leave it otherwise."""
        if self._fetching is None:
            self._fetching = asyncio.ensure_future(_fetch(say))
        await asyncio.shield(self._fetching)

    async def parcel(self, machine: str) -> Parcel | None:
        """Return a packed CRIU for this architecture; None if there is none."""
        if machine != platform.machine():
            return None
        if self._packing is None:
            self._packing = asyncio.ensure_future(asyncio.to_thread(pack))
        return await asyncio.shield(self._packing)


async def _fetch(say: Say) -> None:
    try:
        if (target := await asyncio.to_thread(place)) and not await asyncio.to_thread(_usable, target):
            say("first getting CRIU for this machine")
            await asyncio.to_thread(get_criu, target)
    except OmError, OSError:
        say("this machine got no CRIU; omview doctor --fix says why")


async def equip(session: Session, supply: Supply, say: Say) -> None:
    """Send CRIU to the machine being added if it has none, or an older one than this machine.

    A failure is reported, but the machine still joins.
    """
    await supply.stock(say)
    talk = InstallerSession(session, say)
    told = await talk.answer(LOGIN_S)
    if not (machine := told.get("machine")):
        return
    theirs = tuple(map(int, re.findall(r"[0-9]{1,6}", str(told.get("criu")))))
    _, ours = await asyncio.to_thread(_own)
    parcel = await supply.parcel(str(machine)) if theirs < ours else None
    if parcel is None:
        await talk.order(size=0)
    else:
        say(f"bringing CRIU {parcel.version} from here")
        if warning := untested(ours):
            say(f"warning: {warning}")
        await talk.order(size=len(parcel.data), sha256=parcel.sha256)
        await talk.write(parcel.data)
    if fault := (await talk.answer(INSTALL_S)).get("fault"):
        say(f"CRIU could not be installed there: {clean(str(fault), 300)}")


def be_equipped(source: BinaryIO) -> bool:
    """On the machine being added, receive a newer CRIU, or download one if it has none; return True if it got one."""
    try:
        target = place()
    except OmError:  # the engine's start will report that
        target = None
    if target is None:
        installer.say(machine="")
        return False
    found = _usable(target)
    installer.say(machine=platform.machine(), criu=dotted(found))
    order = installer.line(source)
    try:
        if size := int(order["size"]):
            take(target, source.read(min(size, MAX_BYTES)), str(order["sha256"]))
        elif not found:
            get_criu(target, lambda text: installer.say(note=text))
    except OmError as error:
        installer.say(fault=error.text)
    except OSError as error:
        installer.say(fault=f"{error.filename or target}: {error.strerror}")
    else:
        installer.say(fault="")
        return bool(size or not found)
    return False


def place() -> Path | None:
    """Return where to install CRIU; None if the user has chosen one, or cannot install it."""
    places = places_in_use()
    if os.environ.get("OMVIEW_CRIU") or (os.geteuid() and places == system_paths({})):
        return None
    return places.criu


def _usable(target: Path) -> tuple[int, ...]:
    """Return the version of the CRIU that the engine would use; () if there is none that is new enough."""
    found = find_criu(None, target)
    return found.version if found and found.version >= MINIMUM else ()


def _own() -> tuple[Path, tuple[int, ...]]:
    """Return the newer of this user's own CRIU and that of all users, with its version or ()."""
    prefixes = find_paths().criu, system_paths({}).criu
    return max(((prefix, prefix_version(prefix)) for prefix in prefixes), key=lambda one: one[1])


def pack() -> Parcel | None:
    """Pack this user's own CRIU, or that of all users; None if neither runs and is new enough."""
    prefix, version = _own()
    if version >= MINIMUM:
        with contextlib.suppress(OSError):  # somebody replaces it just now, or it cannot be read whole
            data = packed(prefix)
            return Parcel(dotted(version), data, hashlib.sha256(data).hexdigest())
    return None


def take(target: Path, data: bytes, sha256: str) -> None:
    """Install a packed CRIU after a test run, unless the existing one is at least as new.

    Raises NoCriu or OSError, and leaves nothing behind then.
    """
    if hashlib.sha256(data).hexdigest() != sha256:
        raise NoCriu("it arrived damaged")
    with workshop(target) as scratch:
        unpack(data, coming := scratch / "criu")
        version = prefix_version(coming)
        if version < MINIMUM:
            raise NoCriu("it does not run there")
        if prefix_version(target) < version:
            settle(scratch, target)
