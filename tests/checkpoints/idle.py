"""A process that only has files open."""

import os
import subprocess


def idle_process(cwd, fds=()):
    """Start a process that waits for the end of its input.  Leaving its `with` block ends it."""
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    process = subprocess.Popen(["cat"], cwd=cwd, env={"PATH": os.environ["PATH"]}, pass_fds=fds, **pipes)
    os.write(process.stdin.fileno(), b".")
    process.stdout.read(1)  # its libraries are loaded
    return process
