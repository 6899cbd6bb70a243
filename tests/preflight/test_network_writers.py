"""Processes that have one file open on a network file system stay together if one of them writes."""

import fcntl
import os
import shutil
import subprocess
import sys

import pytest

from omcore.adoption.part_rules import may_leave
from omcore.forwarding import kept_files
from omcore.host.linux import procfs
from omcore.preflight.preflight import examine
from omcore.preflight.survey import look_at

SFTP = shutil.which("sftp-server", path="/usr/lib/openssh:/usr/libexec/openssh:/usr/lib/ssh") or ""
pytestmark = [
    pytest.mark.io,
    pytest.mark.skipif(
        os.geteuid() != 0 or not shutil.which("sshfs") or not SFTP or not os.path.exists("/dev/fuse"),
        reason="it mounts a file system with sshfs",
    ),
]
# The child opens the file by itself, so the two do not share a position.  The kernel here may have no NFS.
JOB = """
printf '#!/bin/sh\\nexec %s\\n' "$SFTP" >server; chmod +x server; mkdir local network; : >local/log
sshfs -o "ssh_command=$PWD/server,subtype=nfs" "server:$PWD/local" network
eval "exec $PARENT"
eval 'exec "$PYTHON" -Sc "$READY" 5>&1 </dev/null >/dev/null 2>&1 3<&-' "$CHILD" &
wait
"""
READY = "import os, signal; os.write(5, b'up'); signal.pause()"


@pytest.mark.parametrize(
    ("parent", "child", "stays"),
    [
        ("3>>network/log", "4>>network/log", True),
        ("3<network/log", "4>>network/log", True),
        ("3<>network/log", "4<network/log", True),
        ("3<network/log", "4<network/log", False),
        ("3>>network/other", "4>>network/log", False),
        ("3>>network/log", ">>network/log", False),  # the deputy writes it
    ],
)
def test_a_part_does_not_leave_a_writer(tmp_path, parent, child, stays):
    words = {"SFTP": SFTP, "PARENT": parent, "CHILD": child, "PYTHON": sys.executable, "READY": READY}
    command = ["unshare", "--mount", "--pid", "--fork", "--kill-child", "sh", "-ec", JOB]
    with subprocess.Popen(command, cwd=tmp_path, env=os.environ | words, stdout=subprocess.PIPE) as job:
        try:
            assert job.stdout.read(2) == b"up"
            (shell,) = procfs.children(job.pid)
            (part,) = [pid for pid in procfs.children(shell) if b"signal.pause" in procfs.read(pid, "cmdline")]
            checks = list(may_leave(look_at(part, part=True), examine(part), os.uname().machine))
        finally:
            job.kill()
    texts = [check.text for check in checks if check.code == "network_shared"]
    assert [f"{tmp_path}/network/log" in text for text in texts] == [True] * stays


def test_a_child_that_has_just_ended_does_not_keep_a_deputy_from_taking_a_file(tmp_path):
    (child := subprocess.Popen(["true"])).wait()
    with open(tmp_path / "log", "a") as log:
        fcntl.flock(log, fcntl.LOCK_EX)
        assert log.name in kept_files.locked([child.pid, os.getpid()])
