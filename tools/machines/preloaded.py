"""Runs on a machine: loads omview once, and runs each command from its input in a fork.

Under emulation the imports of one command take several seconds, and the scenes give hundreds of commands.
A line of input has the words as JSON; the answer has the exit status, the output and the errors.
"""

import importlib
import json
import os
import sys

from omcore.common import startup

VERBS = ("jobs", "logs", "nodes", "node", "migrate", "can-move", "checkpoint", "kill", "audit")


def serve() -> None:
    """Answer until the input ends."""
    startup.loading()
    from omview.cli import root

    for verb in VERBS:
        importlib.import_module(root.VERBS[verb].module)
    for line in sys.stdin:
        streams = [os.memfd_create(name) for name in ("input", "output", "errors")]
        if not (child := os.fork()):
            for number, fd in enumerate(streams):
                os.dup2(fd, number)
            status = root.run_cli(json.loads(line))
            sys.stdout.flush()
            os._exit(status)
        status = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
        said = [os.pread(fd, os.fstat(fd).st_size, 0).decode() for fd in streams[1:]]
        for fd in streams:
            os.close(fd)
        print(json.dumps([status, *said]), flush=True)


if __name__ == "__main__":
    serve()
