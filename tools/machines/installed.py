"""omview on the machines.  They reach no package registry, so its dependencies and CRIU are brought to them."""

from __future__ import annotations

import hashlib
import re
import shutil
import subprocess
import sys
import sysconfig
import tomllib
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from omcore.common.paths import find_paths
from tools.machines.qemu import PLACE, SUITE, Failed, Machine

PYTHON = sysconfig.get_python_version()
PROJECT = Path(__file__).resolve().parents[2]
FOLDER, SUPPLIES = "/opt/omview", "/opt/supplies"
PROGRAM = f"{FOLDER}/bin/omview"
"""Root's installation.  It is in nobody's PATH, so `omview add` does not find it."""
ROOT = PLACE / SUITE / "root"
CLONE, WHEELS, CRIU = (Path(f"{ROOT}{SUPPLIES}/{name}") for name in ("clone", "wheels", "criu"))
READERS = {"ana": (1000, "/home/ana"), "cleo": (250002, "/nfs/home/cleo")}
"""The uids and homes of the users who follow the README."""
_PLATFORMS = ("manylinux_2_34_x86_64", "manylinux_2_28_x86_64", "manylinux_2_17_x86_64", "manylinux2014_x86_64")
WHEEL_KIND = [f"--python-version={PYTHON}", "--only-binary=:all:", *(f"--platform={name}" for name in _PLATFORMS)]
"""The options with which pip chooses wheels for the machines."""


def version() -> str:
    """Identifies what `package` would give the machines."""
    commit = subprocess.check_output(["git", "rev-parse", "HEAD"], cwd=PROJECT)
    return hashlib.sha256(commit + _changes()).hexdigest()


def _changes() -> bytes:
    return subprocess.check_output(["git", "diff", "--binary", "HEAD"], cwd=PROJECT)


def package() -> None:
    """Make the disk of new machines: with a clone and its uncommitted changes, wheels, CRIU and the installations."""
    for folder in (CLONE, CRIU, Path(f"{ROOT}{FOLDER}"), *(CLONE.with_name(user) for user in READERS)):
        shutil.rmtree(folder, ignore_errors=True)
    subprocess.run(["git", "clone", "-q", "--depth=1", PROJECT.as_uri(), CLONE], check=True)
    if changes := _changes():
        subprocess.run(["git", "apply"], input=changes, cwd=CLONE, check=True)
    project = tomllib.loads((PROJECT / "pyproject.toml").read_text("utf-8"))
    needs, builders = project["project"]["dependencies"], project["build-system"]["requires"]
    pip = [sys.executable, "-m", "pip", "-qq", "--disable-pip-version-check"]
    subprocess.run([*pip, "download", f"--dest={WHEELS}", *WHEEL_KIND, *needs, *builders, "pip"], check=True)
    shutil.copytree(find_paths().criu, CRIU, symlinks=True)
    with ThreadPoolExecutor() as pool:
        readers = pool.map(_install_as, READERS)
        _install(pip, ["--no-index", f"--find-links={WHEELS}", *WHEEL_KIND, *needs])
        list(readers)
    (disk := PLACE / SUITE / "disk").unlink(missing_ok=True)
    disk.touch()
    subprocess.run(["mke2fs", "-q", "-t", "ext4", "-L", "root", "-d", ROOT, disk, "6G"], check=True)


def _install(pip: list[str], dependencies: list[str]) -> None:
    """Install and compile here, where that is not emulated."""
    python, site = (
        ["chroot", str(ROOT), f"/usr/local/bin/python{PYTHON}", "-Im"],
        f"{FOLDER}/lib/python{PYTHON}/site-packages",
    )
    subprocess.run([*python, "venv", "--without-pip", FOLDER], check=True)
    for words in (dependencies, ["--no-deps", "--upgrade", str(PROJECT)]):
        subprocess.run([*pip, "install", "--no-compile", f"--target={ROOT}{site}", *words], check=True)
    subprocess.run([*python, "compileall", "-q", site], check=True)
    program = Path(f"{ROOT}{PROGRAM}")
    program.write_text(f"#!{FOLDER}/bin/python\nfrom omview.__main__ import main\nmain()\n")
    program.chmod(0o755)


def readme_commands(host: str = "m2") -> list[str]:
    """The README's first commands, for this second machine."""
    (block,) = re.findall(r"^pipx install .*?(?=^```)", (PROJECT / "README.md").read_text("utf-8"), re.M | re.S)
    return re.sub(r"\bash\b", host, block).splitlines()


def _install_as(user: str) -> None:
    """Type the first of them as this user, in a chroot, because pipx can take a quarter of an hour under emulation."""
    uid, home = READERS[user]
    line = f"cd {home}/clone && {readme_commands()[0]}"
    script = f"""mkdir -p {home} {SUPPLIES}/{user}; mount --bind {SUPPLIES}/{user} {home}; cd {home}
    mkdir -p .local/bin .local/share/omview; cp -a /etc/skel/.profile {SUPPLIES}/clone .
    cp -a {SUPPLIES}/criu .local/share/omview; chown -hR {uid}:{uid} .
    exec setpriv --reuid {uid} --regid {uid} --clear-groups bash -lc "$0" """
    env = {"PATH": "/usr/local/bin:/usr/sbin:/usr/bin", "HOME": home, "USER": user, "PIPX_SHARED_LIBS": "/opt/pipx"}
    env |= {"PIP_NO_INDEX": "1", "PIP_FIND_LINKS": f"{SUPPLIES}/wheels"}
    words = ["unshare", "--mount", "chroot", str(ROOT), "sh", "-ec", script, line]
    if (done := subprocess.run(words, env=env, capture_output=True, text=True, check=False)).returncode:
        raise Failed(f"{user}: {line}\n{done.stdout}{done.stderr}")


def give_installation(machine: Machine, user: str, home: str) -> None:
    """Move a user's clone, CRIU and what pipx has installed into her home, which is on this machine's own disk."""
    machine.run(f"cd {SUPPLIES}/{user} && if [ -e clone ]; then mv clone .local .profile {home}; fi", "root")
