"""Another distribution of Linux for the second engine: made once by debootstrap, entered in namespaces of its own.

It has its own Python; this project and the CRIU that omview got are mounted into it.
"""

from __future__ import annotations

import os
import platform
import shutil
import subprocess
from pathlib import Path

from omcore.common.paths import find_paths
from omcore.host.private_criu import NoCriu
from omcore.setup.local.criu.mirror import find_mirror

SUITES = ("trixie", "bookworm")
PACKAGES = ("python3",)
PROJECT = Path(__file__).parents[2]
WORDS = ("/usr/local/python/bin/python3", "-P", "-B")

ENTER = """
set -e; root=$1; project=$2; criu=$3; shift 3
mount --make-rprivate /
mount --bind "$root" "$root"
mkdir -p "$root/srv/omview" "$root/srv/criu"
mount --bind "$project" "$root/srv/omview"; mount --bind "$criu" "$root/srv/criu"
for name in dev proc sys; do mount --rbind /$name "$root/$name"; done
mount -t tmpfs -o mode=755 tmpfs "$root/run"; mount -t tmpfs tmpfs "$root/tmp"
cd "$root"; pivot_root . .; umount -l .; cd /
export PYTHONPATH=/srv/omview OMVIEW_CRIU=/srv/criu HOME=/root PATH=/usr/sbin:/usr/bin:/sbin:/bin
exec "$@"
"""
"""Run by sh in a mount namespace of its own; what follows becomes a program of that distribution."""


def release(root: Path) -> str:
    """What the system below `root` calls itself; "" if there is none."""
    try:
        lines = (root / "etc/os-release").read_text().splitlines()
    except OSError:
        return ""
    fields = dict(line.partition("=")[::2] for line in lines)
    return fields.get("PRETTY_NAME", "").strip('"')


def make() -> Path | None:
    """Build the other distribution and return its root; takes minutes the first time.  None if that is impossible."""
    here = release(Path("/"))
    if os.geteuid() != 0 or shutil.which("debootstrap") is None or not find_paths().criu.is_dir():
        return None
    suite = next(suite for suite in SUITES if suite not in here)
    root = Path.home() / ".cache/omview-kinds" / suite
    if (root / "whole").exists():
        return root
    try:
        mirror = find_mirror()
    except NoCriu:
        return None
    shutil.rmtree(root, ignore_errors=True)
    root.mkdir(parents=True)
    print(f"making a Debian {suite} in {root} ...", flush=True)
    get = ["chroot", str(root), "apt-get", "-qq", "-y"]
    done = (
        _run("debootstrap", "--variant=minbase", suite, str(root), mirror)
        and _run(*get, "install", "--no-install-recommends", *PACKAGES)
        and _run(*get, "clean")
        and _run("bash", str(PROJECT / "tools/setup/guest_python.sh"), str(root), platform.machine(), "msgspec")
    )
    if not done:
        return None
    (root / "whole").touch()
    return root


def _run(*words: str) -> bool:
    env = {**os.environ, "DEBIAN_FRONTEND": "noninteractive"}
    return subprocess.run(words, env=env, stdout=subprocess.DEVNULL, check=False).returncode == 0


def entered(root: Path, argv: list[str]) -> list[str]:
    """Wrap a command to run in the other distribution; the caller must give it a mount namespace of its own."""
    return ["sh", "-c", ENTER, "sh", str(root), str(PROJECT), str(find_paths().criu), *argv]
