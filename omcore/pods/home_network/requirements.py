"""What `--net home` needs: passt and large socket buffers at a job's home, /dev/net/tun wherever it runs."""

from __future__ import annotations

import os
import re
import shutil
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

from omcore.files.home_mount import prefix_of
from omcore.host.criu import Criu
from omcore.host.linux.net.tap import TUN
from omcore.host.private_criu import prefix_command
from omcore.pods.home_network.orders import PasstCommands
from omcore.types import Account, Check

OLDEST = "2025-05-03"
"""The passt of Debian 13.  That of Debian 12 never regains its speed after a long freeze."""
BUFFER_BYTES = 4 << 20
"""The buffer of the socket to passt.  Less costs several times the CPU, unless the job's receive windows are small."""
_PATH = "/usr/local/bin:/usr/bin:/bin"


def find_passt(private: Path, criu: Criu | None = None) -> PasstCommands | None:
    """Find a passt that is new enough, preferring one that can change ports, and then the system's own.

    omview's copy lies beside the CRIU in use, or in `private`.  AppArmor may allow only the system's.
    """
    found = [program for program in _programs(private, criu) if program.version >= OLDEST]
    return max(found, key=lambda program: bool(program.pesto), default=None)


def _programs(private: Path, criu: Criu | None) -> Iterator[PasstCommands]:
    if installed := shutil.which("passt", path=_PATH):
        pesto = shutil.which("pesto", path=os.path.dirname(installed))
        yield PasstCommands((installed,), (pesto,) if pesto else (), _version((installed,)))
    for prefix in dict.fromkeys((Path((criu and prefix_of(criu)) or private), private)):
        # Started through a loader, passt does not find its faster build by itself.
        fast = prefix_command(prefix, "usr/bin/passt.avx2") if " avx2" in Path("/proc/cpuinfo").read_text() else ()
        if command := fast or prefix_command(prefix, "usr/bin/passt"):
            yield PasstCommands(command, prefix_command(prefix, "usr/bin/pesto"), _version(command))


def _version(command: tuple[str, ...]) -> str:
    """Return the date in passt's version, which distributions write as 20250503 or 2025_05_03; "" if there is none."""
    try:
        ours, theirs = os.openpty()  # Debian 13's does not flush what it writes to a pipe
        with open(ours, "rb", buffering=0) as terminal:
            with open(theirs, "wb") as output:
                subprocess.run([*command, "--version"], stdout=output, stderr=subprocess.DEVNULL, timeout=20)
            said = terminal.readline()
    except OSError, subprocess.TimeoutExpired:
        return ""
    found = re.search(rb"(20\d\d)[_.]?(\d\d)[_.]?(\d\d)", said)
    return b"-".join(found.groups()).decode() if found else ""


def small_buffers() -> bool:
    """Return True if net.core.wmem_max allows less than `BUFFER_BYTES`."""
    with socket.socket(socket.AF_UNIX) as sock:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, BUFFER_BYTES)
        return sock.getsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF) < 2 * BUFFER_BYTES  # the kernel doubles it


def tun_checks(account: Account | None = None, tun: str = TUN) -> tuple[Check, ...]:
    """Return a refusal if /dev/net/tun is missing or this user may not open it; otherwise ()."""
    try:
        found = os.stat(tun)
    except OSError:
        return (Check.refusal("tun", f"--net home needs {tun}, which is missing", "as root: modprobe tun"),)
    if account is None:
        allowed = os.access(tun, os.R_OK | os.W_OK)
    else:
        bits = 0o060 if found.st_gid in (account.gid, *account.groups) else 0o006
        allowed = found.st_mode & bits == bits
    text = f"--net home needs {tun}, which you may not open"
    return () if allowed else (Check.refusal("tun", text, f"as root: chmod 666 {tun}"),)
