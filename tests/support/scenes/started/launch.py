"""Starts a command as a well-known program does: launch.py HOW COMMAND..."""

import os
import pty
import subprocess
import sys

PIPE = subprocess.PIPE


def conda(command):
    """`conda run` collects the output, and keeps the reading end of the input open."""
    reader, _writer = os.pipe()
    return _print(subprocess.Popen(command, stdin=reader, stdout=PIPE, stderr=PIPE))


def mamba(command):
    """`micromamba run` passes a further pipe, whose closing tells it of the end."""
    reader, writer = os.pipe()
    child = subprocess.Popen(command, pass_fds=[writer])
    os.close(writer)
    os.read(reader, 1)
    return child.wait()


def sshd(command):
    """A session without a terminal, on three pipes.  The input stays open."""
    reader, _writer = os.pipe()
    child = subprocess.Popen(command, stdin=reader, stdout=PIPE, stderr=PIPE, start_new_session=True)
    os.close(reader)
    return _print(child)


def cron(command):
    """A session without a terminal or input, with little environment, and one pipe for the mail."""
    streams = {"stdin": subprocess.DEVNULL, "stdout": PIPE, "stderr": subprocess.STDOUT}
    return _print(subprocess.Popen(command, env={"PATH": "/usr/bin:/bin"}, start_new_session=True, **streams))


def editor(command):
    """The terminal of an editor leaks the master of another terminal, and the editor's log."""
    master, _slave = pty.openpty()
    with open("editor.log", "a") as log:
        return subprocess.call(command, pass_fds=[master, log.fileno()])


def _print(child):
    print(*(text.decode() for text in child.communicate() if text), sep="", end="")
    return child.returncode


if __name__ == "__main__":
    sys.exit(globals()[sys.argv[1]](sys.argv[2:]))
