"""The machine: Debian 12's programs on one disk, this checkout and CRIU on another, and the kernel of any Debian."""

from __future__ import annotations

import hashlib
import os
import shutil
import subprocess
import sys
import tempfile
import time
import tomllib
from pathlib import Path

from omcore.common.paths import find_paths
from tools.machines import qemu
from tools.machines.installed import PROJECT, PYTHON

SUITES = {"5.10": "bullseye", "6.1": "bookworm", "6.12": "trixie"}
PLACE = PROJECT / "build/kernels"
SHARE = PLACE / "share"
"""/share in the machine.  It outlives a boot, so that the next kernel finds what this one has saved."""
PROGRAMS = ("qemu-system-x86_64", "apt-get", "cpio", "depmod", "mke2fs", "micromamba")
_SYSTEM = PLACE / "system"
_BUILD = Path(__file__).with_name("build.sh")
_AS_ROOT = ("unshare", "--map-root-user")  # so that the files of a disk belong to root, whoever builds it


def build(kernels: list[str]) -> None:
    """Fetch what is missing or outdated, and make the disk of this checkout."""
    dependencies = tomllib.loads((PROJECT / "pyproject.toml").read_text("utf-8"))["project"]["dependencies"]
    recipe = hashlib.sha256(_BUILD.read_bytes() + repr((PYTHON, dependencies)).encode()).hexdigest()
    if not (_SYSTEM / recipe).exists():
        print("getting Debian 12's programs, once ...", flush=True)
        subprocess.run(["bash", _BUILD, "system", _SYSTEM], check=True)
        _make_disk(_SYSTEM / "root", _SYSTEM / "disk")
        (_SYSTEM / recipe).touch()
    for kernel in kernels:
        if not ((folder := PLACE / SUITES[kernel]) / recipe).exists():
            print(f"getting Debian's Linux {kernel}, once ...", flush=True)
            subprocess.run(["bash", _BUILD, "kernel", folder, SUITES[kernel], _SYSTEM], check=True)
            (folder / recipe).touch()
    with tempfile.TemporaryDirectory(dir=PLACE) as tree:
        for name in ("omcore", "omview", "tests", "tools", "docs"):
            # Without the bytecode, which tests that run meanwhile may be writing.
            shutil.copytree(PROJECT / name, f"{tree}/{name}", ignore=shutil.ignore_patterns("__pycache__"))
        shutil.copy(PROJECT / "pyproject.toml", tree)
        subprocess.run(["cp", "-a", find_paths().criu, f"{tree}/criu"], check=True)
        subprocess.run([sys.executable, "-m", "compileall", "-qq", "-d", "/omview", tree], check=True)
        os.chmod(tree, 0o755)
        _make_disk(Path(tree), PLACE / "checkout")


def run(kernel: str, script: str, share: Path = SHARE) -> bool:
    """Boot a kernel, run a shell script there as an ordinary user, and print its output; True if it succeeds."""
    share.mkdir(exist_ok=True)
    share.chmod(0o777)
    (share / "status").unlink(missing_ok=True)
    (share / "output").write_bytes(b"")
    (share / "command").write_text(f"(\n{script}\n)\necho $? >/share/status\n")
    console = share / "console"
    with (
        open(share / "output", "rb") as output,
        subprocess.Popen(_qemu(kernel, share), stdin=subprocess.DEVNULL) as one,
    ):
        try:
            running = True
            while running:
                time.sleep(0.5)
                running = one.poll() is None
                sys.stdout.buffer.write(output.read())
                sys.stdout.flush()
        finally:
            one.kill()
    if not (share / "status").exists():
        print(f"the machine with Linux {kernel} ended early: see {console}")
        return False
    return (share / "status").read_text() == "0\n"


def _qemu(kernel: str, share: Path) -> list[str]:
    folder = PLACE / SUITES[kernel]
    options = [
        ("machine", "q35"),
        ("cpu", qemu.PROCESSOR),
        ("icount", "shift=0"),  # its clock counts instructions, so a slow host causes no timeouts
        ("m", "3G"),
        ("display", "none"),
        ("device", "virtio-rng-pci"),
        ("serial", f"file:{share}/console"),
        ("kernel", f"{folder}/vmlinuz"),
        ("initrd", f"{folder}/initrd.img"),
        ("append", f"{qemu.KERNEL} panic=-1"),
        ("drive", f"file={_SYSTEM}/disk,if=virtio,format=raw,snapshot=on"),
        ("drive", f"file={PLACE}/checkout,if=virtio,format=raw,snapshot=on"),
        ("virtfs", f"local,path={share},mount_tag=share,security_model=none"),
        ("virtfs", f"local,path={folder}/files/lib/modules,mount_tag=modules,security_model=none,readonly=on"),
    ]
    words = [word for name, value in options for word in (f"-{name}", value)]
    return ["qemu-system-x86_64", "-nodefaults", "-no-reboot", *words]


def _make_disk(tree: Path, disk: Path) -> None:
    disk.unlink(missing_ok=True)
    disk.touch()
    words = [program("mke2fs"), "-q", "-t", "ext4", "-O", "^has_journal", "-d", str(tree), str(disk), "4G"]
    subprocess.run([*_AS_ROOT, *words], check=True)


def program(name: str) -> str:
    """Return the path of a program, which may be outside an ordinary user's PATH; "" if there is none."""
    return shutil.which(name) or shutil.which(name, path="/usr/sbin:/sbin") or ""
