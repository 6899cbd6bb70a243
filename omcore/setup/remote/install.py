"""The local side of `installer.py`: finds an identical omview on another machine, or installs one there.

Everything happens in one login, so a passphrase is typed once.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import platform
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

from omcore.common.ssh import FULL_PATH, LOGIN_S, Session, in_sh
from omcore.common.text import clean
from omcore.errors import OmError
from omcore.setup.remote import installer, wheels
from omcore.setup.remote.wheels import Wheel, WheelPlatform

KERNEL = (5, 10)  # as the doctor asks
OLDEST = (3, 15)  # as pyproject asks
NEWER = tuple(f"python3.{minor}" for minor in range(19, OLDEST[1] - 1, -1))  # where `python3` itself is too old
INSTALL_S = 900.0
PIECE = 1024 * 1024
MAX_LINES = 200  # of login banners and notes
Say = Callable[[str], None]

_LOADER = "import sys; s = sys.stdin.buffer; exec(compile(s.read(int(s.readline(9))), 'omview-add', 'exec'))"
_KERNEL = f"""
release=$(uname -r); minor=${{release#*.}}
if [ $((${{release%%.*}} * 1000 + ${{minor%%[!0-9]*}})) -lt {KERNEL[0] * 1000 + KERNEL[1]} ]; then
    printf '{installer.SAYS}{{"kernel": "%s"}}\\n' "${{release%%[!0-9.]*}}"; exit
fi"""
_PYTHON = f"""
{FULL_PATH}; data=${{XDG_DATA_HOME:-$HOME/.local/share}}
omview=$(readlink -f "$(command -v omview)" 2>/dev/null)
for p in python3 {" ".join(NEWER)} "${{omview%/*}}/python" \\
    "$data"/omview/releases/*/bin/python "${{UV_PYTHON_INSTALL_DIR:-$data/uv/python}}"/cpython-*/bin/python3
do
    "$p" -I -c 'import sys; sys.exit(sys.version_info < {OLDEST})' </dev/null >/dev/null 2>&1 &&
        exec "$p" -I -c "{_LOADER}"
done
printf '{installer.SAYS}{{"old": "%s"}}\\n' "$(python3 -V 2>/dev/null)"
"""


def command(any_kernel: bool = False) -> str:
    """Return the remote shell command that checks the kernel, finds a Python, and runs the script we send.

    Where the machine's own Python is too old, that of an omview in a shared home will do, or one that uv installed.
    """
    return in_sh(_PYTHON if any_kernel else _KERNEL + _PYTHON)


async def bring(session: Session, words: tuple[str, ...], say: Say) -> None:
    """Run an identical omview with these arguments in the ssh session, installing it first if necessary.

    Raises OmError with what is missing and what to do.
    """
    talk = InstallerSession(session, say)
    text, mark = await asyncio.to_thread(lambda: (Path(installer.__file__).read_bytes(), wheels.imprint()))
    await talk.write(b"%d\n" % len(text) + text)
    await talk.order(imprint=mark)
    facts = await talk.answer(LOGIN_S)
    if "kernel" in facts:
        raise _old_kernel(session.host, str(facts["kernel"]))
    if "old" in facts:
        raise _old(session.host, str(facts["old"]))
    if not facts.get("have"):
        await _install(talk, facts)
    await talk.order(do="become", words=words)


async def _install(talk: InstallerSession, facts: dict[str, Any]) -> None:
    host = talk.session.host
    free = facts.get("free")
    if not isinstance(free, int) or free < installer.NEEDS_BYTES:
        have = f"{free // 2**20} MiB" if isinstance(free, int) else "none"
        need = installer.NEEDS_BYTES // 2**20
        raise OmError(f"There is too little space on {host}: {have} free, {need} MiB needed.", "Make room there.")
    own = await asyncio.to_thread(wheels.own_wheel)
    why = "its Python has no pip"
    if facts.get("pip") is True:
        talk.say("installing omview, with its dependencies from the registry there")
        fault = await talk.install([own], registry=True)
        if fault is None:
            return
        if fault["fault"] != "registry":
            raise _failed(host, fault)
        why = clean(str(fault["text"]), 200)
    talk.say("installing omview, with its dependencies from here")
    try:
        more = await asyncio.to_thread(stands_on, _kind(facts))
    except OmError as error:
        text = f"omview could not be installed on {host}: {why}; and {error.text[:1].lower()}{error.text[1:]}"
        raise OmError(text, f"Install it there yourself; then: omview add --program PATH {host}") from error
    fault = await talk.install([own, *more], registry=False)
    if fault is not None:
        raise _failed(host, fault)


def stands_on(kind: WheelPlatform) -> list[Wheel]:
    """Return wheels of omview's dependencies for a platform: the installed ones if they fit, else pip's downloads.

    Raises OmError if neither is possible.
    """
    python, *system, _ = _here()
    if [kind.implementation, kind.machine, kind.libc] == system:
        with contextlib.suppress(OmError):
            own = wheels.own_dependencies() if kind.python == python else wheels.bundled_dependencies(kind.python)
            if own and (wheels.glibc_needed(own) <= kind.glibc or not kind.libc):
                return own
    return wheels.downloaded(kind)


def _here() -> tuple[str, str, str, str, str]:
    version = f"{sys.version_info[0]}.{sys.version_info[1]}"
    return version, sys.implementation.name, platform.machine(), *platform.libc_ver()


def _kind(facts: dict[str, Any]) -> WheelPlatform:
    words = [str(facts.get(name, "")) for name in ("python", "implementation", "machine", "libc", "libc_version")]
    for word in words:  # they become words of pip's command line
        if len(word) > 32 or word.startswith("-") or not all(char.isalnum() or char in "._" for char in word):
            raise OmError("The machine sent an invalid description of its platform.")
    return WheelPlatform(*words)


def _old_kernel(host: str, version: str) -> OmError:
    text = f"{host} runs Linux {clean(version, 40)}, and jobs need {KERNEL[0]}.{KERNEL[1]} or newer."
    return OmError(text, f"Boot a newer kernel there. To watch it as it is: omview --agentless {host}")


def _old(host: str, version: str) -> OmError:
    need = ".".join(map(str, OLDEST))
    has = f"only {clean(version, 40)}" if version.strip() else "no Python"
    hint = f"There, without root: install uv (one file), and run uv python install {need}. Then: omview add {host}"
    return OmError(f"{host} has {has}, and omview needs Python {need} or newer.", hint)


def _failed(host: str, fault: dict[str, Any]) -> OmError:
    text = clean(str(fault.get("text", "")), 300)
    if fault["fault"] == "broken":
        text = f"it was installed and does not run: {text}"
    return OmError(f"omview could not be installed on {host}: {text}", clean(str(fault.get("hint", "")), 200))


class InstallerSession:
    """Sends requests to the remote installer and reads its answers, skipping what the login prints."""

    def __init__(self, session: Session, say: Say) -> None:
        self.session = session
        self.say = say

    async def order(self, **words: object) -> None:
        """Send a request to the remote side as a line of JSON."""
        await self.write(json.dumps(words).encode() + b"\n")

    async def write(self, data: bytes) -> None:
        """Send the data that a request announced."""
        stdin = self.session.process.stdin
        assert stdin is not None
        try:
            async with asyncio.timeout(INSTALL_S):
                for start in range(0, len(data), PIECE):  # many machines at once would have much in memory
                    stdin.write(data[start : start + PIECE])
                    await stdin.drain()
        except ConnectionError, TimeoutError:
            pass  # `answer` reports the failure, with its reason

    async def install(self, given: list[Wheel], registry: bool) -> dict[str, Any] | None:
        """Send the wheels; return None after success, else what went wrong."""
        told = [{"name": wheel.name, "size": len(wheel.data), "sha256": wheel.sha256} for wheel in given]
        await self.order(do="install", registry=registry, wheels=told)
        for wheel in given:
            await self.write(wheel.data)
        answer = await self.answer(INSTALL_S)
        return answer if "fault" in answer else None

    async def answer(self, most_s: float) -> dict[str, Any]:
        """Return the next answer; raises OmError if none comes."""
        stdout = self.session.process.stdout
        assert stdout is not None
        try:
            async with asyncio.timeout(most_s):
                for _ in range(MAX_LINES):
                    line = await stdout.readline()
                    if not line:
                        raise await self.session.failure()
                    if line.startswith(installer.SAYS.encode()):
                        said = json.loads(line[len(installer.SAYS) :])
                        if not isinstance(said, dict):
                            break
                        told = said.get("waits") or said.get("note")
                        if not told:
                            return said
                        self.say(clean(str(told), 300))
        except TimeoutError:
            raise OmError(f"{self.session.host} did not answer within {most_s:.0f} s.") from None
        except ValueError:  # a line without end, or no JSON
            pass
        raise OmError(f"The installer on {self.session.host} sent an invalid answer.")
