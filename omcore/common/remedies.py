"""Commands for hints that differ between distributions: installing a package, and settings that survive a boot."""

from __future__ import annotations

import platform
import shutil
from pathlib import Path

from omcore.common import apparmor

_INSTALL = {"apt-get": "install", "dnf": "install", "zypper": "install", "pacman": "-S"}
_CALLED = {
    "iproute2": {"dnf": "iproute"},
    "openssh-client": {"dnf": "openssh-clients", "zypper": "openssh-clients", "pacman": "openssh"},
}
"""Where a package has another name than in Debian."""
_APPARMOR = "kernel.apparmor_restrict_unprivileged_userns"
_USER_NAMESPACES = {
    "kernel.unprivileged_userns_clone": ("0", 1),
    "user.max_user_namespaces": ("0", 28633),
    _APPARMOR: ("1", 0),
}


def install(*packages: str) -> str:
    """Return the command that installs these packages, named as in Debian, on this machine."""
    manager = next((name for name in _INSTALL if shutil.which(name)), "")
    names = " ".join(_CALLED.get(package, {}).get(manager, package) for package in packages)
    return f"as root: {manager} {_INSTALL[manager]} {names}" if manager else f"install {names}"


def criu_package() -> str:
    """Return the command that installs this distribution's own CRIU; "" unless that is known to be new enough."""
    try:
        system = platform.freedesktop_os_release()
    except OSError:
        return ""
    name, version = system["ID"], system.get("VERSION_ID", "")
    if name == "fedora" and version.isdecimal() and int(version) >= 42:
        return "as root: dnf install criu"
    if "arch" in (name, *system.get("ID_LIKE", "").split()):
        return "as root: pacman -S criu"
    return "as root: zypper install criu" if name in ("opensuse-tumbleweed", "opensuse-slowroll") else ""


def sysctl(key: str, value: int) -> str:
    """Return the command that gives a setting of the kernel this value, now and after each boot."""
    return f"as root: echo {key}={value} >>/etc/sysctl.d/zz-omview.conf && sysctl --system"


def forbidding_setting(proc: Path = Path("/proc")) -> str:
    """Return the name of the setting that keeps ordinary users from making user namespaces, or ""."""
    for key, (forbids, _) in _USER_NAMESPACES.items():
        try:
            if (proc / "sys" / key.replace(".", "/")).read_text().strip() == forbids:
                return key
        except OSError:
            continue
    return ""


def user_namespaces(proc: Path = Path("/proc")) -> tuple[str, str] | None:
    """Return the setting that keeps ordinary users from making user namespaces, and the remedy; None if none does."""
    if not (key := forbidding_setting(proc)):
        return None
    forbids, allows = _USER_NAMESPACES[key]
    return f"{key} = {forbids}", apparmor.remedy() if key == _APPARMOR else sysctl(key, allows)
