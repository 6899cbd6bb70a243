"""Finds a Debian mirror and downloads files from it.  Nothing that comes from there is trusted yet."""

from __future__ import annotations

import os
import platform
import re
import subprocess
import tempfile
import time
from contextlib import suppress
from pathlib import Path

from omcore.common import remedies
from omcore.common.text import clean
from omcore.host.criu import find_criu
from omcore.host.private_criu import MINIMUM, NoCriu

MIRROR_NAMED_IN = (Path("/usr/share/python-apt/templates/Debian.info"), Path("/usr/sbin/debootstrap"))
"""Ubuntu comes with the first; Fedora and EPEL offer the second."""
APT_HELPER = Path("/usr/lib/apt/apt-helper")
SET_MIRROR = "choose a mirror from Debian's web site: OMVIEW_DEBIAN_MIRROR=http://HOST/debian omview doctor --fix"
SILENCE_S = 20  # somebody waits, and behind some firewalls nobody ever answers
DOWNLOAD_S = 300.0


class Absent(NoCriu):
    """The mirror answers, and lacks a file."""


def find_mirror() -> str:
    """Return the Debian mirror set by the user, used by apt, or known to a local tool.  Raises NoCriu."""
    if named := os.environ.get("OMVIEW_DEBIAN_MIRROR"):
        if not re.fullmatch(r"(https?|file):\S+", named):
            raise NoCriu("OMVIEW_DEBIAN_MIRROR is not a URL", "It looks like http://HOST/debian")
        return named
    listed = _apt_text("indextargets", "--format", "$(REPO_URI) $(ORIGIN) $(LABEL)", "Created-By: Packages")
    for line in listed.splitlines():
        fields = line.split()
        if fields[1:] == ["Debian", "Debian"]:
            return _first_of_list(fields[0])
    # No lists were fetched yet (a fresh container): see what an update would fetch.
    with tempfile.TemporaryDirectory() as empty:
        os.mkdir(f"{empty}/partial")
        planned = _apt_text("-o", f"Dir::State::lists={empty}", "--print-uris", "update")
    found = re.search(rf"'(\S+?/debian(?:\.list)?/?)dists/{_codename() or '[a-z]+'}/InRelease'", planned)
    for path in MIRROR_NAMED_IN:
        with suppress(OSError, ValueError):
            found = found or re.search(r'^(?:BaseURI: |DEF_MIRROR=")(https?://\S+/debian)/?"?$', path.read_text(), re.M)
    if found is None:
        raise NoCriu("CRIU comes from a Debian mirror, and this machine names none", or_package(SET_MIRROR))
    return _first_of_list(found[1])


def or_package(step: str) -> str:
    """Add to a step that gets CRIU the system's own package, if that is new enough and not installed."""
    package = remedies.criu_package()
    if not package or ((found := find_criu()) and found.version >= MINIMUM):
        return step
    return f"{step}; or {package}"


def _first_of_list(address: str) -> str:
    """Resolve an address with which apt names a list of mirrors, as on Debian's cloud images."""
    if not (kind := re.match(r"mirror(?:\+(\w+))?:", address)):
        return address
    listed = download(f"{kind[1] or 'http'}:{address[kind.end() :].rstrip('/')}", 1 << 20).decode(errors="replace")
    if found := re.search(r"^\w+:\S+", listed, re.MULTILINE):
        return found[0]
    raise NoCriu(f"apt's list {address} names no mirror", SET_MIRROR)


def download(url: str, most_bytes: int) -> bytes:
    """Return at most `most_bytes` of a file.  Raises Absent or NoCriu.

    Where there is apt, it does the transfer, because it knows this machine's proxy and passwords.
    """
    if APT_HELPER.exists() and not url.startswith("file:"):
        return _by_apt(url, most_bytes)
    return _by_python(url, most_bytes)


def _by_python(url: str, most_bytes: int) -> bytes:
    import http.client
    import urllib.error
    import urllib.request

    data, end = bytearray(), time.monotonic() + DOWNLOAD_S
    try:
        with urllib.request.urlopen(url, timeout=SILENCE_S) as answer:
            while piece := answer.read1(min(1 << 16, most_bytes - len(data))):
                data += piece
                if time.monotonic() > end:
                    raise TimeoutError(f"it took longer than {DOWNLOAD_S:.0f} s")
    except urllib.error.HTTPError as error:
        raise _failed(url, f"{error.code} {error.reason}", absent=error.code == 404) from error
    except urllib.error.URLError as error:
        reason = getattr(error.reason, "strerror", None) or error.reason
        raise _failed(url, str(reason), absent=isinstance(error.reason, FileNotFoundError)) from error
    except (OSError, ValueError, http.client.HTTPException) as error:
        raise _failed(url, str(error)) from error
    return bytes(data)


def _by_apt(url: str, most_bytes: int) -> bytes:
    options = ["Acquire::Retries=1", "APT::Sandbox::User=root"]
    options += [f"Acquire::http::Timeout={SILENCE_S}", f"Acquire::https::Timeout={SILENCE_S}"]
    with tempfile.TemporaryDirectory() as place:
        words = [str(APT_HELPER), *(f"-o{option}" for option in options), "download-file", url, f"{place}/file"]
        try:
            done = _run(words)
        except (OSError, subprocess.TimeoutExpired) as error:
            raise _failed(url, "apt did not finish") from error
        if done.returncode:
            said = re.search(r"^E: (?:Failed to fetch \S+ +)?(.*)", done.stderr, re.MULTILINE)
            reason = " ".join(said[1].split()) if said else "no reason given"
            raise _failed(url, reason, absent=reason.startswith("404"))
        with open(f"{place}/file", "rb") as file:
            return file.read(most_bytes)


def _failed(url: str, reason: str, absent: bool = False) -> NoCriu:
    text = f"{re.sub(r'//[^/]*@', '//', url)} could not be fetched: {clean(reason, 200)}"
    if absent:
        return Absent(text, or_package(f"that is no complete Debian mirror; {SET_MIRROR}"))
    return NoCriu(text, or_package("is there a network? You can set http_proxy, or OMVIEW_DEBIAN_MIRROR"))


def _apt_text(*arguments: str) -> str:
    try:
        return _run(["apt-get", *arguments]).stdout
    except OSError, subprocess.TimeoutExpired:
        return ""


def _run(command: list[str]) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        command,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        errors="replace",
        env={**os.environ, "LC_ALL": "C"},
        timeout=DOWNLOAD_S,
        check=False,
    )


def _codename() -> str:
    try:
        return re.escape(platform.freedesktop_os_release().get("VERSION_CODENAME", ""))
    except OSError:
        return ""
