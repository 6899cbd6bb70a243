"""Lets root run a command of this clone as an ordinary user, wherever the clone and root's CRIU are."""

import os
import pwd
import stat
import subprocess
import tempfile

from omcore.common.paths import find_paths
from tests.support import covering
from tests.support.userkit import OPEN_FUSE

ANY_USER = "games"
"""An account that Debian always has, and as which nothing runs."""


def run_as(name, command):
    """Run the command with a new, empty home directory, and the usual access to /dev/fuse; returns its status."""
    user = pwd.getpwnam(name)
    closed = {
        next((above for above in reversed(place.parents) if not above.stat().st_mode & stat.S_IXOTH), None)
        for place in covering.needed()
    }
    become = f"setpriv --reuid={user.pw_uid} --regid={user.pw_gid} --clear-groups --inh-caps=-all"
    steps = [OPEN_FUSE] * os.path.exists("/dev/fuse") + [covering.cover(above) for above in closed if above]
    script = " && ".join([*steps, f'exec {become} "$@"'])
    environment = {key: value for key, value in os.environ.items() if not key.startswith("XDG_")}
    if find_paths().criu.is_dir():
        environment.setdefault("OMVIEW_CRIU", str(find_paths().criu))
    with tempfile.TemporaryDirectory(prefix="omview-home-", dir="/var/cache") as home:  # /tmp is each host's own
        os.chown(home, user.pw_uid, user.pw_gid)
        environment |= {"HOME": home, "USER": name, "LOGNAME": name}
        with subprocess.Popen(["unshare", "-m", "sh", "-c", script, name, *command], env=environment) as child:
            try:
                return child.wait()
            except KeyboardInterrupt:
                child.terminate()
                child.wait()
                raise
