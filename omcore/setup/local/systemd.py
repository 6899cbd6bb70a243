"""The engine as a systemd service: install, start, show, remove.

Root gets one engine for all users, anybody else an engine of their own.  Everything that could be refused is checked
first, so nothing is left half done.  Running a command again is harmless.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import socket
import stat
import subprocess
import sys
from pathlib import Path

import msgspec

from omcore.capture.nfs.network_mounts import refresh
from omcore.common import paths
from omcore.errors import NotTrusted, OmError, UsageError
from omcore.host.linux import systemd
from omcore.host.linux.user_name import user_name
from omcore.pods.control.guest_limits import SUBGROUP
from omcore.setup.local.doctor_pods import CAPABILITIES
from omcore.setup.local.systemd_unit import (
    MARK,
    NAME,
    SUBGROUPS_FROM,
    command_line,
    hosts_of,
    pythons_of,
    shared_unit,
    system_unit,
    with_hosts,
    with_subgroup,
)

SYSTEMD = systemd.BOOTED
SYSTEM_UNITS = Path("/etc/systemd/system")
LINGER = Path("/var/lib/systemd/linger")
PATIENCE_S = 300.0  # systemd has limits of its own, a minute and a half for most
SOURCES = Path(__file__).parents[3]


class ServiceStatus(msgspec.Struct, frozen=True):
    """The state of a service in words, and whether it runs."""

    text: str
    hint: str = ""
    running: bool = False


class Service:
    """The service of one engine: for all users, or for this one."""

    def __init__(self, system: bool) -> None:
        self.system = system
        if system and os.geteuid():
            raise UsageError("Only root can install the engine for all users.", "sudo omview service ...")
        self.unit = (SYSTEM_UNITS if system else _user_units()) / NAME

    def text(self) -> str:
        """Return the text of the unit file, as this version writes it."""
        unit = system_unit(sys.executable, CAPABILITIES.values()) if self.system else shared_unit(self._pythons())
        return with_subgroup(unit, SUBGROUP) if _systemd_runs() and systemd.version() >= SUBGROUPS_FROM else unit

    def _pythons(self) -> dict[str, str]:
        """Return this host's Python, and those of the other hosts with this home that have the service."""
        hosts = _hosts(self.unit) or set()
        named = pythons_of(self.unit.read_text(errors="replace")) if hosts else {}
        return {host: named.get(host, sys.executable) for host in hosts} | {paths.host_id(): sys.executable}

    # -- actions

    def install(self) -> list[str]:
        """Write the unit, start it now and at each boot.  Returns sentences about what was done; raises `OmError`."""
        self._need_systemd()
        self._refuse_foreign()
        if self.system:
            for path in (Path(sys.executable), SOURCES):
                refuse_writable(path)
            offer_criu()
        self._write(self.text())
        self._systemctl("daemon-reload")
        self._systemctl("enable", NAME)
        self._systemctl("restart", NAME)
        whose = "The engine for all users of this machine" if self.system else "Your engine"
        said = [f"{whose} runs as a service ({self.unit}).", "Jobs keep running when it is restarted."]
        if not self.system and not (LINGER / user_name(os.geteuid())).exists():
            said.append("It ends with your last login here, unless you run: loginctl enable-linger")
        return said

    def follow_update(self) -> None:
        """If this host's unit starts an earlier release of `omview add`, let it start this one from now on."""
        with contextlib.suppress(OSError, OmError):
            unit = self.unit.read_text(errors="replace")
            python = pythons_of(unit).get(paths.host_id(), sys.executable)
            if unit.startswith(MARK) and python != sys.executable and Path(python).match("omview/releases/*/bin/*"):
                self._write(self.text())
                self._systemctl("daemon-reload")

    def remove(self) -> list[str]:
        """Stop the service and delete the unit; keys, settings and jobs stay.  Raises `OmError`."""
        if not _is_for_us(self.unit):
            return ["No service of omview is installed here."]
        self._refuse_foreign()
        others = (_hosts(self.unit) or set()) - {paths.host_id()}  # they have the same home
        if _systemd_runs():
            self._systemctl(*(["stop"] if others else ["disable", "--now"]), NAME)
        if others:
            self._write(with_hosts(self.unit.read_text(errors="replace"), others))
        else:
            self.unit.unlink()
        if _systemd_runs():
            self._systemctl("daemon-reload")
        return ["The service is gone. Its keys and settings stay, and jobs run until an engine finds them again."]

    def status(self) -> ServiceStatus:
        """Report whether the unit is installed, up to date, and running."""
        if not _is_for_us(self.unit):
            return ServiceStatus("No service of omview is installed here.", "omview service install")
        state = self._state() if _systemd_runs() else "no systemd runs here"
        current = self.unit.read_text(errors="replace") == self.text()
        text = f"{self.unit}: {state}{'' if current else '; written by another omview'}."
        hint = "" if current else "omview service install rewrites it"
        return ServiceStatus(text, hint, state.startswith("active"))

    def goes_down(self) -> bool:
        """True if the systemd that runs this service is shutting down, not only restarting the engine."""
        return systemd.goes_down(user=not self.system)

    def leaving_s(self, wanted_s: float) -> float:
        """Return how long jobs have to leave when the service stops; systemd caps `wanted_s` for a user's service."""
        return wanted_s if self.system else systemd.leaving_s(wanted_s)

    # -- systemd

    def _write(self, text: str) -> None:
        try:
            self.unit.parent.mkdir(parents=True, exist_ok=True)
            temporary = self.unit.with_suffix(f".{paths.host_tag()}")
            temporary.write_text(text)
            temporary.chmod(0o644)
            temporary.replace(self.unit)
        except OSError as error:
            raise OmError(f"{self.unit} cannot be written: {error.strerror}.", "Is the disk full?") from error

    def _need_systemd(self) -> None:
        if _systemd_runs():
            return
        words = command_line(sys.executable, self.system)
        hint = f"Have your init system run: {words}"
        raise OmError("No systemd runs on this machine, so the service cannot be installed.", hint)

    def _refuse_foreign(self) -> None:
        """Refuse to change a unit of this name that somebody else wrote."""
        if self.unit.exists() and not self.unit.read_text(errors="replace").startswith(MARK):
            raise OmError(f"{self.unit} was not written by omview.", f"Look at it; then: rm {self.unit}")

    def _state(self) -> str:
        shown = self._systemctl("show", "-p", "ActiveState", "-p", "SubState", "-p", "UnitFileState", NAME)
        fields = dict(line.split("=", 1) for line in shown.splitlines() if "=" in line)
        words = [fields.get("ActiveState", ""), f"({fields.get('SubState', '')})", fields.get("UnitFileState", "")]
        return " ".join(word for word in words if word.strip("()"))

    def _systemctl(self, *words: str) -> str:
        command = ["systemctl", *(() if self.system else ("--user",)), *words]
        try:
            done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE_S, check=False)
        except (OSError, subprocess.TimeoutExpired) as error:
            raise OmError(f"{' '.join(command)} failed: {error}.", "Check systemd: systemctl status") from error
        if done.returncode:
            why = (done.stderr.strip() or done.stdout.strip()).splitlines()
            hint = "" if self.system else "Log in again, not by su or sudo: systemd knows only users with a session."
            raise OmError(f"{' '.join(command)} failed: {why[-1] if why else done.returncode}.", hint)
        return done.stdout


def need_time(length_s: float) -> None:
    """Extend the systemd timeout of the calling unit command by `length_s` seconds plus a margin."""
    place = os.environ.get("NOTIFY_SOCKET", "")
    if place:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sock:
            address = "\0" + place[1:] if place.startswith("@") else place
            sock.sendto(f"EXTEND_TIMEOUT_USEC={int((length_s + systemd.SPARE_S) * 1e6)}".encode(), address)


def _hosts(unit: Path) -> set[str] | None:
    """Return the machine IDs that a unit file is limited to (empty: no limit); None if the file does not exist."""
    refresh([str(unit)])
    return hosts_of(unit.read_text(errors="replace")) if unit.exists() else None


def _is_for_us(unit: Path) -> bool:
    hosts = _hosts(unit)
    return hosts is not None and (not hosts or paths.host_id() in hosts)


def _systemd_runs() -> bool:
    return SYSTEMD.is_dir()


def _user_units() -> Path:
    config = os.environ.get("XDG_CONFIG_HOME", "")
    return (Path(config) if os.path.isabs(config) else Path.home() / ".config") / "systemd" / "user"


def refuse_writable(path: Path) -> None:
    """Refuse a program for root's service that somebody else can change; raises `NotTrusted` that names them.

    Checks the file, all directories above it, and the targets of links.
    """
    real = path.resolve()
    for place in (real, *real.parents):
        what = place.stat()
        if what.st_uid != 0:
            owner = f"user {what.st_uid}"
        elif stat.S_IMODE(what.st_mode) & 0o022 and not (place.is_dir() and what.st_mode & stat.S_ISVTX):
            owner = "other users than root"
        else:
            continue
        text = f"{place} can be changed by {owner}, and root's service would run what is in it."
        raise NotTrusted(text, "Install omview as root, for example in /opt/omview, and run it from there.")


def offer_criu() -> None:
    """Copy root's CRIU to where all users can run it, unless there is one already."""
    own, shared = paths.find_paths().criu, paths.system_paths().criu
    if own.is_dir() and not shared.exists():
        shared.parent.mkdir(mode=0o755, parents=True, exist_ok=True)
        coming = shared.with_suffix(".new")
        shutil.rmtree(coming, ignore_errors=True)
        shutil.copytree(own, coming, symlinks=True)
        for place in (coming, *coming.rglob("*")):
            if not place.is_symlink():
                place.chmod(place.stat().st_mode & 0o755 | (0o055 if place.stat().st_mode & 0o100 else 0o044))
        coming.rename(shared)


def misses_boot() -> bool:
    """Test if this machine could start an engine at each boot, and has no service that does."""
    return _systemd_runs() and not any(_is_for_us(units / NAME) for units in (SYSTEM_UNITS, _user_units()))
