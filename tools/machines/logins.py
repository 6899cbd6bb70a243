"""The ssh logins to one machine.  Each user's stays open, because a new one takes seconds under emulation."""

from __future__ import annotations

import json
import select
import shlex
import subprocess
import time
from pathlib import Path

from tools.machines import preloaded

Done = subprocess.CompletedProcess[str]
COMMAND_S = 2400
_SOCKETS = Path("/run")  # their names must be short
OPTIONS = (
    "StrictHostKeyChecking=no",
    "UserKnownHostsFile=/dev/null",
    "LogLevel=ERROR",
    "IdentitiesOnly=yes",
    "ConnectTimeout=20",
    "ServerAliveInterval=60",
    "KexAlgorithms=curve25519-sha256",
    "ControlMaster=auto",
    "ControlPersist=yes",
    f"ControlPath={_SOCKETS}/omview-machine-%p-%r",
)


class Logins:
    """Runs commands there, and writes each with its duration into the site's `commands.log`."""

    def __init__(self, folder: Path, key: Path) -> None:
        self._folder, self._key = folder, key
        self._loaded: dict[str, tuple[str, subprocess.Popen[str]]] = {}

    def words(self, user: str) -> list[str]:
        """The words of ssh that lead there; a command may follow."""
        options = [word for option in OPTIONS for word in ("-o", option)]
        return ["ssh", "-F", "none", "-i", str(self._key), "-p", self._port(), *options, f"{user}@127.0.0.1"]

    def shell(self, user: str, command: str, text: str = "") -> Done:
        """Run a line in the user's shell, with this input."""
        began, words = time.monotonic(), ["timeout", "--foreground", str(COMMAND_S), *self.words(user), command]
        done = subprocess.run(words, input=text, capture_output=True, text=True, check=False)
        return self._logged(user, began, Done(command, done.returncode, done.stdout, done.stderr))

    def omview(self, user: str, program: str, words: str) -> Done:
        """Run an omview command.  `program` is a line for the shell that ends with bin/omview."""
        if words.split(maxsplit=1)[0] not in preloaded.VERBS:
            return self.shell(user, f"{program} {words}")
        began, process = time.monotonic(), self._preloaded(user, program)
        assert process.stdout is not None
        print(json.dumps(shlex.split(words)), file=process.stdin, flush=True)
        if not select.select([process.stdout], [], [], COMMAND_S)[0]:
            self._unload(user)
            return self._logged(user, began, Done(f"omview {words}", 124, "", f"no answer in {COMMAND_S} s\n"))
        answer = process.stdout.readline() or '[255, "", "the login has ended"]'
        return self._logged(user, began, Done(f"omview {words}", *json.loads(answer)))

    def close(self) -> None:
        """Log all users out."""
        for user in list(self._loaded):
            self._unload(user)
        for path in _SOCKETS.glob(f"omview-machine-{self._port()}-*"):
            subprocess.run([*self.words(path.name.rpartition("-")[2]), "-O", "exit"], capture_output=True, check=False)

    def _port(self) -> str:
        return (self._folder / "port").read_text()

    def _preloaded(self, user: str, program: str) -> subprocess.Popen[str]:
        if (known := self._loaded.get(user)) and (known[0] != program or known[1].poll() is not None):
            self._unload(user)
        if user not in self._loaded:
            line = f"{program.removesuffix('omview')}python -Pc {shlex.quote(Path(preloaded.__file__).read_text())}"
            words, pipe = [*self.words(user), line], subprocess.PIPE
            self._loaded[user] = program, subprocess.Popen(words, stdin=pipe, stdout=pipe, text=True)
        return self._loaded[user][1]

    def _unload(self, user: str) -> None:
        with self._loaded.pop(user)[1] as process:
            process.kill()

    def _logged(self, user: str, began: float, done: Done) -> Done:
        line = f"{time.strftime('%T')} {time.monotonic() - began:5.1f} s {user}@{self._folder.name} {done.args!r:.150}"
        with open(self._folder.parent / "commands.log", "a") as log:
            print(line, *([done.returncode, f"{done.stderr!r:.300}"] if done.returncode else []), file=log)
        return done
