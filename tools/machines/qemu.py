"""Machines as a test uses them: started, logged in to, cut from the power.

m1, m2 ... have the addresses 10.99.0.N on a network of their own (`cable.py`) and a second one that only lets us in by
ssh, from the loopback here.  Nothing gets out of them.  Users: `ana`, who may sudo, and `root`; each reaches both on
every machine.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from tools.machines import clock
from tools.machines.logins import Done, Logins

HERE = Path(__file__).resolve().parent
PLACE = HERE.parents[1] / "build/machines"
RUNNING = PLACE / "running"
SUITE = "trixie"
BOOT_S = 900.0
MOST = 4
FASTER = "erms=off,fsrm=off,smap=off"
"""With these, programs and the kernel choose instructions that QEMU is slow at."""
PROCESSOR = f"max,la57=off,{FASTER}"
KERNEL = (
    "root=/dev/vda rw console=ttyS0 quiet cryptomgr.notests mitigations=off init_on_alloc=0 "
    "lsm=landlock,yama,apparmor nokaslr norandmaps"
)
"""QEMU translates a library again for each address at which it is loaded."""


class Failed(Exception):
    """A command on a machine, or a machine itself, did not do what it should."""


class Machine:
    """One machine; its disk outlives a power cut, and goes with `forget`."""

    def __init__(self, site: str, number: int, memory_mib: int = 1024) -> None:
        self.number = number
        self.name = f"m{number}"
        self.folder = RUNNING / site / self.name
        self.logins = Logins(self.folder, PLACE / "key")
        self._memory_mib = memory_mib

    def start(self) -> None:
        """Switch it on; `wait` until it can be used."""
        if not (self.folder / "disk").exists():
            self._furnish()
        if _lives(self.folder / "pid"):
            return
        with socket.create_server(("127.0.0.1", 0)) as free:
            port = free.getsockname()[1]
        (self.folder / "port").write_text(str(port))
        login = f"user,id=login,restrict=on,net=10.98.{self.number}.0/24,hostfwd=tcp:127.0.0.1:{port}-:22"
        options = {
            "name": self.name,
            "machine": "q35",
            "accel": "tcg,thread=multi",
            "cpu": PROCESSOR,
            "m": str(self._memory_mib),
            "display": "none",
            "pidfile": "pid",
            "kernel": "vmlinuz",
            "initrd": "initrd",
            "append": KERNEL,
            "drive": "file=disk,if=virtio,format=raw,cache=unsafe",
            "serial": "file:console",
            "monitor": "unix:monitor,server=on,wait=off",
            "rtc": f"base={clock.date(since=(self.folder.parent / 'cable.pid').stat().st_mtime)}",
        }
        words = [word for name, value in options.items() for word in (f"-{name}", value)]
        for net, netdev in (("01", "stream,id=lan,server=off,addr.type=unix,addr.path=../cable"), ("02", login)):
            card = f"virtio-net-pci,netdev={netdev.split('id=')[1].split(',')[0]},mac={self._mac(net)},romfile="
            words += ["-netdev", netdev, "-device", card]
        command = ["qemu-system-x86_64", "-nodefaults", "-daemonize", "-device", "virtio-rng-pci", *words]
        subprocess.run(command, cwd=self.folder, env=clock.environment(), check=True)

    def wait(self) -> None:
        """Return when one can log in; raises Failed when that takes too long."""
        until(f"{self.name} boots", BOOT_S, lambda: self.tries("test ! -e /run/nologin", "root")[0] == 0)

    def run(self, command: str, user: str = "ana", text: str = "") -> str:
        """What a line for the shell there prints; raises Failed with its words where it fails."""
        return self.output(self.logins.shell(user, command, text))

    def output(self, done: Done) -> str:
        """What a command there has printed; raises Failed if it failed."""
        if done.returncode:
            raise Failed(f"{self.name}: {done.args}\n{done.stdout}{done.stderr}exit status {done.returncode}")
        return done.stdout

    def tries(self, command: str, user: str = "ana") -> tuple[int, str]:
        """Exit status and all that it says, whatever comes of it."""
        done = self.logins.shell(user, command)
        return done.returncode, done.stdout + done.stderr

    def push(self, *paths: Path, user: str = "ana") -> None:
        """Copy files and folders into a home directory there."""
        names = [word for path in paths for word in ("-C", str(path.resolve().parent), path.name)]
        with subprocess.Popen(["tar", "-c", *names], stdout=subprocess.PIPE) as packed:
            subprocess.run([*self.logins.words(user), "tar -x"], stdin=packed.stdout, check=True)

    def cut(self) -> None:
        """Take its power away."""
        _end(self.folder / "pid")
        if (self.folder / "port").exists():
            self.logins.close()

    def wake(self) -> None:
        """Press its button while it is suspended."""
        with contextlib.chdir(self.folder), socket.socket(socket.AF_UNIX) as monitor:
            monitor.connect("monitor")
            monitor.sendall(b"system_wakeup\n")
            self.wait()

    def forget(self) -> None:
        """Switch it off, and delete its disk."""
        self.cut()
        shutil.rmtree(self.folder, ignore_errors=True)

    def _mac(self, net: str) -> str:
        return f"52:54:00:00:{net}:{self.number:02}"

    def _furnish(self) -> None:
        """A copy of the disk, with what differs from machine to machine: name and addresses."""
        self.folder.mkdir(parents=True, exist_ok=True)
        base = PLACE / SUITE
        for name in ("vmlinuz", "initrd"):
            (self.folder / name).unlink(missing_ok=True)
            (self.folder / name).symlink_to(base / name)
        network = "[Match]\nMACAddress={}\n\n[Network]\nAddress={}/24\n"
        files = {
            "/etc/hostname": f"{self.name}\n",
            "/etc/machine-id": f"{self.number:032x}\n",
            "/etc/systemd/network/lan.network": network.format(self._mac("01"), f"10.99.0.{self.number}"),
            "/etc/systemd/network/login.network": network.format(self._mac("02"), f"10.98.{self.number}.15"),
        }
        disk = self.folder / "disk.new"
        subprocess.run(["cp", "--sparse=always", base / "disk", disk], check=True)
        with tempfile.TemporaryDirectory() as scratch:
            orders = ""
            for path, text in files.items():
                folder, name = os.path.split(path)
                (Path(scratch) / name).write_text(text)
                (Path(scratch) / name).chmod(0o644)
                orders += f"cd {folder}\nrm {name}\nwrite {scratch}/{name} {name}\n"
            subprocess.run(["debugfs", "-w", "-f", "-", disk], input=orders, text=True, check=True, capture_output=True)
        disk.rename(self.folder / "disk")


def up(site: str, count: int) -> list[Machine]:
    """Machines 1 to `count`, started where they do not run yet, and ready."""
    cable = RUNNING / site / "cable"
    if not _lives(cable.with_suffix(".pid")):
        cable.parent.mkdir(parents=True, exist_ok=True)
        cable.unlink(missing_ok=True)
        process = subprocess.Popen(
            [sys.executable, "-m", "tools.machines.cable", cable],
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            start_new_session=True,
        )
        cable.with_suffix(".pid").write_text(str(process.pid))
        until("the network between them", 30, cable.exists)
    machines = [Machine(site, number) for number in range(1, count + 1)]
    for machine in machines:
        machine.start()
    for machine in machines:
        machine.wait()
    return machines


def down(site: str) -> None:
    """End the machines of a site, and forget their disks."""
    for number in range(1, MOST + 1):
        Machine(site, number).forget()
    _end(RUNNING / site / "cable.pid")


def build() -> None:
    """Install the Debian that all machines start with, unless it is up to date."""
    mark = PLACE / SUITE / "complete"
    if mark.exists() and mark.stat().st_mtime >= (HERE / "image.sh").stat().st_mtime:
        return
    print(f"installing Debian {SUITE}, once ...", flush=True)
    PLACE.mkdir(parents=True, exist_ok=True)
    log = PLACE / f"{SUITE}.log"
    with open(log, "w") as output:
        words = [str(HERE / "image.sh"), SUITE, str(PLACE / SUITE)]
        if subprocess.run(words, stdin=subprocess.DEVNULL, stdout=output, stderr=output, check=False).returncode:
            raise Failed(f"that failed: see {log}")


def _lives(note: Path) -> bool:
    """Whether the machine or cable runs whose PID is written there.  Another process may have that PID by now."""
    try:
        process = Path(f"/proc/{int(note.read_text())}")
        name, _, facts = (process / "stat").read_text().rpartition(")")
        ours = "(qemu-system" in name or b"tools.machines.cable" in (process / "cmdline").read_bytes()
        return ours and facts.split()[0] != "Z"
    except OSError, ValueError:
        return False


def _end(note: Path) -> None:
    if _lives(note):
        with contextlib.suppress(ProcessLookupError):
            os.kill(int(note.read_text()), signal.SIGKILL)
        until("a process ends", 30, lambda: not _lives(note))
    note.unlink(missing_ok=True)


def until(what: str, most_s: float, true: Callable[[], bool]) -> None:
    """Ask each second until it is true; raises Failed where that takes too long."""
    last = time.monotonic() + most_s
    while not true():
        if time.monotonic() > last:
            raise Failed(f"it took longer than {most_s:.0f} s until {what}")
        time.sleep(1.0)
