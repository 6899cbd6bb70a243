"""Real logins in a lab, so that the sessions screen has something to show.

python -m tools.demo.logins    on a host: log in to it over ssh, and leave some work in the background

The keys are made for that login, and its sshd listens only on the loopback of the lab's host.  All ends with the lab.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import time
from pathlib import Path

from omcore.setup.lab.record import demo_directory

PORT, TRIES = 2222, 20
WORK = """\
import sys, time
data = b"x" * (int(sys.argv[1]) << 20)
while True:
    sum(range(200_000))
    time.sleep(0.2)
"""


def log_in(place: Path, command: str) -> None:
    """Start an sshd, and run a command in a login to it.  That has no terminal, which only root's sshd could give."""
    key, settings = place / "key", place / "sshd"
    key.unlink(missing_ok=True)
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key], check=True)
    settings.write_text(
        f"ListenAddress 127.0.0.1:{PORT}\nHostKey {key}\nAuthorizedKeysFile {key}.pub\nPidFile none\nStrictModes no\n"
        "UsePAM no\nPasswordAuthentication no\nKbdInteractiveAuthentication no\nPermitRootLogin prohibit-password\n"
    )
    if os.geteuid() == 0:
        os.makedirs("/run/sshd", 0o755, exist_ok=True)
    subprocess.run([find_sshd(), "-f", settings], check=True)
    known = place / "known_hosts"
    known.write_text(f"[127.0.0.1]:{PORT} {key.with_suffix('.pub').read_text()}")
    ssh = ["ssh", "-F", "/dev/null", "-p", str(PORT), "-i", str(key), "-o", f"UserKnownHostsFile={known}"]
    for _ in range(TRIES):  # until it listens
        if subprocess.run([*ssh, "-o", "BatchMode=yes", "-f", "127.0.0.1", command], check=False).returncode == 0:
            return
        time.sleep(0.5)


def find_sshd() -> str:
    """Return the path of sshd, or ""."""
    return shutil.which("sshd", path=f"{os.defpath}:/usr/sbin") or ""


def main(lab: str) -> None:
    """Start the work on this host of a lab."""
    place = demo_directory(lab) / f"login-{os.uname().nodename}"
    place.mkdir(mode=0o700, parents=True, exist_ok=True)
    os.chdir(place)
    for name in ("train.py", "fit.py"):
        (place / name).write_text(WORK)
    background = "nohup python3 fit.py 12 >fit.log 2>&1 </dev/null &"
    subprocess.run(["sh", "-c", background], check=True, start_new_session=True)
    if not (find_sshd() and shutil.which("ssh")):
        return
    command = "python3 train.py 48"
    if shutil.which("tmux") and shutil.which("script"):
        tmux = "tmux -f /dev/null -S tmux"
        start = f"{tmux} new -d 'bash --norc' && {tmux} send-keys '{command}' Enter"
        command = f"export TERM=xterm && {start} && sleep infinity | script -qc '{tmux} attach' /dev/null"
    log_in(place, f"cd '{place}' && {command}")


if __name__ == "__main__":
    main(sys.argv[1])
