"""The files that all nodes have: the Debian of `tools.machines`, with more programs, CRIU and omview's dependencies."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tomllib
from collections.abc import Iterable

from omcore.common.paths import find_paths
from tools.machines import installed, qemu
from tools.machines.installed import PROJECT

PLACE = PROJECT / "build/processors"
ROOT, DISK = PLACE / "root", PLACE / "disk"
SOURCE = "/usr/local/src"
"""Where a node has omview.  It is a tmpfs, so that running nodes can get a new one."""
_STAMP = PLACE / "contents"
_SITE = f"opt/venv/lib/python{installed.PYTHON}/site-packages"
_PROGRAMS = {
    "usr/sbin/policy-rc.d": "#!/bin/sh\nexit 101\n",  # packages start no servers
    "usr/local/bin/omview": "#!/opt/venv/bin/python\nfrom omview.__main__ import main\nmain()\n",
    "usr/local/sbin/guest": "#!/bin/sh\nmount -t virtiofs shared /srv\nexec bash /srv/init.sh guest\n",
}


def is_built(packages: Iterable[str]) -> bool:
    """Whether the files are up to date."""
    return _STAMP.exists() and _STAMP.read_text() == _contents(packages)


def build(packages: Iterable[str]) -> None:
    """Make the tree, and a disk with the same files.  No node may run."""
    qemu.build()
    print("installing the programs of the nodes, once ...", flush=True)
    _STAMP.unlink(missing_ok=True)
    shutil.rmtree(ROOT, ignore_errors=True)
    PLACE.mkdir(parents=True, exist_ok=True)
    subprocess.run(["cp", "-a", installed.ROOT, ROOT], check=True)
    shutil.rmtree(ROOT / "opt")
    (ROOT / "usr/share/man/man1").mkdir(parents=True, exist_ok=True)  # Java cannot be installed without it
    for name, text in _PROGRAMS.items():
        (ROOT / name).write_text(text)
        (ROOT / name).chmod(0o755)
    shutil.copy("/etc/resolv.conf", ROOT / "etc")
    (ROOT / "etc/apt/apt.conf.d/way-out").write_bytes(subprocess.check_output(["apt-config", "dump", "Acquire::http"]))
    _inside(f"apt-get -q update; apt-get -qy install --no-install-recommends {' '.join(packages)}; apt-get clean")
    _inside("/usr/local/python/bin/python3 -m venv --without-pip /opt/venv; : >/etc/resolv.conf")
    pip = [sys.executable, "-m", "pip", "-qq", "--disable-pip-version-check", "install", "--no-compile"]
    subprocess.run([*pip, f"--target={ROOT / _SITE}", *installed.WHEEL_KIND, *_dependencies()], check=True)
    (ROOT / _SITE / "omview.pth").write_text(f"{SOURCE}\n")
    _inside(f"/opt/venv/bin/python -m compileall -q /{_SITE}")
    shutil.copytree(find_paths().criu, ROOT / "opt/criu", symlinks=True)
    _inside("chmod -R a+rX /opt")
    DISK.write_bytes(b"")
    subprocess.run(["mke2fs", "-q", "-t", "ext4", "-O", "^has_journal", "-d", ROOT, DISK, "6G"], check=True)
    _STAMP.write_text(_contents(packages))


def _dependencies() -> list[str]:
    return list(tomllib.loads((PROJECT / "pyproject.toml").read_text("utf-8"))["project"]["dependencies"])


def _contents(packages: Iterable[str]) -> str:
    return repr((sorted(packages), _dependencies(), _PROGRAMS, SOURCE))


def _inside(script: str) -> None:
    env = {**os.environ, "PATH": "/usr/sbin:/usr/bin", "DEBIAN_FRONTEND": "noninteractive", "LC_ALL": "C"}
    words = ["unshare", "--mount", "--pid", "--kill-child", "chroot", str(ROOT), "sh", "-ec"]
    words.append(f"mount -t proc proc /proc; {script}")
    done = subprocess.run(words, env=env, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    if done.returncode:
        raise qemu.Failed(f"{script}\n{done.stdout[-2000:]}{done.stderr[-2000:]}")
