"""The nodes.  x is this machine's processor, in namespaces, because QEMU cannot play AVX-512; the others are guests.

QEMU runs in x's network and PID namespaces.  So no packet gets out, and the guests end with x.
"""

from __future__ import annotations

import os
import select
import shutil
import signal
import subprocess
import time
from pathlib import Path

from tools.machines import logins, qemu
from tools.machines.qemu import Failed
from tools.processors import image

MODELS = {"h": "Haswell-noTSX", "e": "EPYC-Milan", "n": "Nehalem", "s": "SandyBridge"}
NAMES = "x" + "".join(MODELS)
RUNNING = image.PLACE / "running"
SHARED = RUNNING / "shared"
"""/srv on all nodes."""
PATIENCE_S = 240.0
PACKAGES = "virtiofsd"
_FILE_SERVER = "/usr/libexec/virtiofsd --shared-dir=/srv --cache=never --allow-mmap"
"""Unlike 9p it keeps inode numbers, which SQLite needs."""
_INIT = SHARED / "init.sh"


def is_up(node: str) -> bool:
    """Whether it has booted, and still runs."""
    return bool(_init_pid()) and (SHARED / f"{node}.up").exists()


def start(node: str) -> None:
    """Boot it unless it runs; x must be the first."""
    if is_up(node):
        return
    if node == "x":
        _start_native()
    else:
        _start_guest(node)
    qemu.until(f"{node} boots: see {RUNNING}/{node}.console", PATIENCE_S, lambda: is_up(node))


def down() -> None:
    """End all nodes."""
    if pid := _init_pid():
        with open(os.pidfd_open(pid)) as process:
            os.kill(pid, signal.SIGKILL)
            select.select([process], [], [], PATIENCE_S)


def words(node: str, user: str = "ana") -> list[str]:
    """The words that lead to a shell there; a command may follow."""
    options = [word for option in ("ControlPath=/run/login-%h-%r", *logins.OPTIONS) for word in ("-o", option)]
    return [*_enter("--mount"), "ssh", *options, f"{user}@10.99.0.{_number(node)}"]


def tries(node: str, command: str, user: str = "ana") -> tuple[int, str]:
    """The exit status of a line for the shell there, and all that it says."""
    began, line = time.monotonic(), ["timeout", str(PATIENCE_S), *words(node, user), f"exec 2>&1; {command}"]
    done = subprocess.run(line, input="", capture_output=True, text=True, errors="replace", check=False)
    with open(RUNNING / "commands.log", "a") as log:
        print(f"{time.strftime('%T')} {time.monotonic() - began:5.1f} s {user}@{node} {command!r:.60}", file=log)
    return done.returncode, done.stdout + done.stderr


def run(node: str, command: str, user: str = "ana") -> str:
    """What a line for the shell there says; raises Failed if it fails."""
    status, said = tries(node, command, user)
    if status:
        raise Failed(f"{node}: {command}: exit status {status}\n{said}")
    return said


def _number(node: str) -> int:
    return NAMES.index(node) + 1


def _enter(*more: str) -> list[str]:
    return ["nsenter", f"--target={_init_pid()}", "--net", "--pid", *more]


def _init_pid() -> int:
    """The PID of x's first process, or 0.  Another process may have the noted PID by now."""
    try:
        parent = int((RUNNING / "pid").read_text())
        pid = int(Path(f"/proc/{parent}/task/{parent}/children").read_text())
        return pid if bytes(_INIT) in Path(f"/proc/{pid}/cmdline").read_bytes() else 0
    except OSError, ValueError:
        return 0


def _start_native() -> None:
    down()
    shutil.rmtree(RUNNING, ignore_errors=True)
    SHARED.mkdir(parents=True)
    shutil.chown(SHARED, 1000, 1000)
    shutil.copy(Path(__file__).with_name(_INIT.name), _INIT)
    apart = ["unshare", "--mount", "--net", "--pid", "--uts", "--ipc", "--kill-child"]
    with open(RUNNING / "x.console", "w") as console:
        process = subprocess.Popen(
            [*apart, "bash", _INIT, "native", image.ROOT, SHARED],
            env={"NODE": "x", "NUMBER": "1"},
            stdin=subprocess.DEVNULL,
            stdout=console,
            stderr=console,
            start_new_session=True,
        )
    (RUNNING / "pid").write_text(str(process.pid))


def _start_guest(node: str) -> None:
    base, number = qemu.PLACE / qemu.SUITE, _number(node)
    options = {
        "machine": "q35,memory-backend=memory",
        "cpu": f"{MODELS[node]},{qemu.FASTER},check=off",
        "m": "3G",
        "display": "none",
        "kernel": f"{base}/vmlinuz",
        "initrd": f"{base}/initrd",
        "append": f"{qemu.KERNEL} ro fastboot net.ifnames=0 init=/usr/local/sbin/guest NODE={node} NUMBER={number}",
        "drive": f"file={image.DISK},if=virtio,format=raw,readonly=on",
        "object": "memory-backend-memfd,id=memory,size=3G,share=on",
        "chardev": f"socket,id=files,path={node}.socket",
        "serial": f"file:{RUNNING}/{node}.console",
        "netdev": f"tap,id=lan,ifname=to-{node},script=no,downscript=no",
        "device": f"virtio-net-pci,netdev=lan,mac=52:54:00:00:01:{number:02},romfile=",
    }
    given = [word for name, value in options.items() for word in (f"-{name}", value)]
    given += ["-device", "vhost-user-fs-pci,chardev=files,tag=shared"]
    run("x", f"setsid -f {_FILE_SERVER} --socket-path=/srv/{node}.socket &>/srv/{node}.log", "root")
    qemu.until("the file server listens", PATIENCE_S, (SHARED / f"{node}.socket").exists)
    command = ["qemu-system-x86_64", "-nodefaults", "-daemonize", "-device", "virtio-rng-pci", *given]
    subprocess.run([*_enter(), *command], cwd=SHARED, stdin=subprocess.DEVNULL, check=True)
    subprocess.run([*_enter(), "ip", "link", "set", f"to-{node}", "master", "eth0", "up"], check=True)
