"""Pods of other users, made by a helper as a system engine has them made; and a CRIU that they can run."""

from __future__ import annotations

import os
import shutil
import stat
import subprocess
from pathlib import Path

from omcore.common.paths import find_paths
from omcore.host.criu import Criu, find_criu
from omcore.pods.control.spawn import PodSpec
from omcore.types import Account, replace
from omcore.users.helper import Helper
from tests.support import covering
from tests.support.pods.kit import Home

_OPEN = "mount -t tmpfs open /mnt && mknod -m 666 /mnt/node c 10 {} && mount --bind /mnt/node {} && umount /mnt"
OPEN_FUSE, _OPEN_TUN = _OPEN.format(229, "/dev/fuse"), _OPEN.format(200, "/dev/net/tun")


def criu_for_all(place: Path) -> Criu | None:
    """A CRIU below `place` that every user can run: root's own lies where nobody else can read."""
    own = find_paths().criu
    if os.environ.get("OMVIEW_CRIU") or not own.is_dir():
        return find_criu()
    shutil.copytree(own, place / "criu", symlinks=True, dirs_exist_ok=True)
    subprocess.run(["chmod", "-R", "a+rX", str(place / "criu")], check=True)
    return find_criu({**os.environ, "OMVIEW_CRIU": str(place / "criu")})


class HomeOfUser(Home):
    """A scratch home whose pods are another user's."""

    def __init__(self, account: Account) -> None:
        super().__init__()
        self.path.chmod(0o771)
        self.account = account
        self.helper = Helper()
        self.criu = criu_for_all(self.path)
        self._images = 0

    def spec(self) -> PodSpec:
        return replace(super().spec(), account=self.account, helper=self.helper, criu=self.criu, kdat=None)

    def images(self) -> Path:
        self._images += 1
        path = self.path / f"images-{self._images}"
        assert self.helper.ask(self.account, "directory", path=str(path)) == {"errno": 0}
        return path


def as_nobody(
    command: list[str], where: Path, timeout: float, fuse: bool = False, tun: bool = False, home: str = "/dev/shm"
) -> subprocess.CompletedProcess[str]:
    """Run a command of ours in `where`, as a user without any privilege who can read the clone, its Python and CRIU.

    `fuse`: they find a /dev/fuse that is open to all, as on most machines; the machine's own is not changed.
    `tun`: the same for /dev/net/tun.
    """
    closed = {
        next((above for above in reversed(place.parents) if not above.stat().st_mode & stat.S_IXOTH), None)
        for place in covering.needed()
    }
    become = "setpriv --reuid=61235 --regid=61235 --clear-groups --bounding-set=-all --inh-caps=-all --no-new-privs"
    devices = [OPEN_FUSE] * fuse + [_OPEN_TUN] * tun
    steps = [*devices, *(covering.cover(above) for above in closed if above)]
    script = " && ".join([*steps, f'exec {become} "$@"'])
    theirs = {"HOME": home, "PYTHONDONTWRITEBYTECODE": "1", "OMVIEW_CRIU": str(find_paths().criu)}
    theirs["PYTEST_ADDOPTS"] = ""  # they may name a report of the outer run
    return subprocess.run(
        ["unshare", "-m", "sh", "-c", script, "as-nobody", *command],
        cwd=where,
        env={**os.environ, **theirs},
        capture_output=True,
        text=True,
        timeout=timeout,
        check=False,
    )
