"""Real logins in a lab, so that the sessions screen has something to show.

python -m tools.demo.logins LAB    logs in from node1 to node2, and on to node3, and leaves some work on node3

The key is made for these logins, and each sshd listens only in the lab's own network.  All ends with the lab.
The logins have no terminal, which only root's sshd could give them, so `script` makes one for tmux.
"""

from __future__ import annotations

import os
import shlex
import shutil
import subprocess
import sys

from omcore.setup.lab.manage import status
from omcore.setup.lab.record import demo_directory

WORK = """\
import sys, time
data = b"x" * (int(sys.argv[1]) << 20)
while True:
    sum(range(200_000))
    time.sleep(0.2)
"""


def main(lab: str) -> None:
    """Start the logins, as far as this machine has the programs for them."""
    first, second, third, *_ = status(lab).hosts
    place = demo_directory(lab) / "logins"
    place.mkdir(mode=0o700, parents=True)
    for name in ("train.py", "fit.py", "plot.py"):
        (place / name).write_text(WORK)

    def on(node: str, command: str) -> None:
        words = [sys.executable, "-P", "-m", "omview", "lab", "exec", "--name", lab, node, "--", "sh", "-c"]
        quiet = f"unset SSH_CONNECTION; exec </dev/null >>log 2>&1; {command}"
        subprocess.run([*words, quiet], check=True, cwd=place, stdin=subprocess.DEVNULL)

    on(third.name, "setsid sh -c 'nohup python3 fit.py 12 &'")
    if not ((sshd := shutil.which("sshd", path=f"{os.defpath}:/usr/sbin")) and shutil.which("ssh")):
        return
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", place / "key"], check=True)
    (place / "known").write_text(f"* {(place / 'key.pub').read_text()}")
    (place / "sshd").write_text(
        f'HostKey "{place}/key"\nAuthorizedKeysFile "{place}/key.pub"\nPidFile none\nStrictModes no\nUsePAM no\n'
        "PasswordAuthentication no\nKbdInteractiveAuthentication no\nPort 2222\n"
    )
    hosts = "".join(f"Host {host.name}\nHostName {host.address}\n" for host in (second, third))
    (place / "ssh").write_text(
        f"Port 2222\nIdentityFile key\nUserKnownHostsFile known\nBatchMode yes\nConnectionAttempts 20\n{hosts}"
        f"RemoteCommand cd {shlex.quote(str(place)).replace('%', '%%')} && exec python3 plot.py 6\n"
    )
    for host in (second, third):
        on(host.name, f'mkdir -pm755 /run/sshd; {sshd} -f "$PWD/sshd" -o ListenAddress={host.address}')

    def ssh(node: str, command: str) -> str:
        return shlex.join(["ssh", "-F", "ssh", node, f"cd {shlex.quote(str(place))} && exec {command}"])

    train = "python3 train.py 48"
    if shutil.which("tmux") and shutil.which("script"):
        on(second.name, f"tmux -f /dev/null -L demo new -d 'bash --norc' \\; send-keys '{train}' Enter")
        train = "env TERM=xterm script -qc 'tmux -L demo attach' /dev/null"
    for command in (train, f"ssh -F ssh {third.name}"):
        on(first.name, f"sleep infinity | {ssh(second.name, command)} &")


if __name__ == "__main__":
    main(sys.argv[1])
