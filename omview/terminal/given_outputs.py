"""Gives a job the redirected outputs that it also opens by name, such as a log that it searches or packs.

Forwarded lines reach their file a moment late, so the job would find them missing, or after those that it appends.
A mention of the name is enough: with the file itself, the job has what the plain command has.
"""

from __future__ import annotations

import contextlib
import os
import re
import shlex
import time
from collections.abc import Iterator

from omcore.host.linux import kcmp, procfs
from omcore.language.appends import appended_by, named_by
from omcore.types import RunSpec, replace
from omcore.types.redirections import NamedFile, Redirections
from omview.terminal.descriptors import script_text
from omview.terminal.rest import release

_COARSE_NS = 20_000_000  # a file's time may lag the clock by this much
_SCRIPT_WORDS = 8  # as in `timeout 9 bash -o pipefail job`
_SHELL = re.compile(r"(\S*/)?(ba|da|z|k)?sh")
_SHEBANG = re.compile(rf"#!\s*(\S*/env\s+)?{_SHELL.pattern}\s")
_STRING = re.compile(r"""(["'])([^"'\s]++)\1""")


def among(outputs: list[NamedFile], spec: RunSpec) -> list[NamedFile]:
    """Return those of the caller's outputs that the job is to have itself."""
    names = tuple({os.path.basename(file.path) for file in outputs})
    opened = {_resolved(path) for path in _paths_in(spec) if path.endswith(names)} if outputs else set()
    # The job gets a position of its own, from which it must not overwrite anybody.
    safe = (file for file in outputs if file.path in opened and (file.flags & os.O_APPEND or _is_ours_alone(file)))
    return [replace(file, is_shared=False, grows_since_ns=time.time_ns() - _COARSE_NS) for file in safe]


def _paths_in(spec: RunSpec) -> Iterator[str]:
    """Yield what the command and its script may use as paths: words of a shell, and strings in any language."""
    yield from named_by(shlex.join(spec.command), spec.cwd, spec.env)
    first = spec.command[:_SCRIPT_WORDS]
    scripts = [script_text(word) for word in first]
    for text in scripts:
        is_shell = _SHEBANG.match(text) if text.startswith("#!") else any(map(_SHELL.fullmatch, first))
        yield from (named_by if is_shell else appended_by)(text, spec.cwd, spec.env)
    for text in (*spec.command, *scripts):
        yield from (path for _, path in _STRING.findall(text))


def _resolved(path: str) -> str:
    """Return a path without symbolic links; "" for one such as /dev/stdout, which leads to the job's pipe."""
    return "" if path.startswith(("/dev/", "/proc/")) else os.path.realpath(path)


def _is_ours_alone(file: NamedFile) -> bool:
    """Return whether no other process has this open file.  After `{ a & b & } >out`, only the siblings do."""
    if file.is_shared:
        return False
    ours = os.getpid()
    rivals = ((pid, fd) for pid, fd, path in procfs.descriptors(set(procfs.pids()) - {ours}) if path == file.path)
    return not any(kcmp.same_file(ours, file.number, pid, fd, if_unavailable=True) for pid, fd in rivals)


class GivenOutputs:
    """Keeps `omview run` out of the outputs that it has offered, where it would count as a second writer."""

    def __init__(self, wanted: Redirections) -> None:
        self._offered = {one.number for one in wanted.named} & {1, 2}
        self._joined = wanted.joined
        self.is_saved = False  # then a resume must find the files as the job has left them
        has_errors = any(os.path.sameopenfile(number, 2) for number in self._offered)
        self._errors = os.open("/proc/self/fd/2", os.O_PATH) if has_errors else None

    @property
    def has_errors(self) -> bool:
        """Whether our own messages would get among the job's lines, or over them."""
        return self._errors is not None

    def release(self, given: int) -> None:
        """Close those that the job has.  `given` has a bit for each of the caller's descriptors."""
        for number in [number for number in self._offered if given >> number & 1]:
            self._offered.remove(number)
            for fd in (1, 2) if self._joined else (number,):
                release(fd)

    def take_errors_back(self) -> None:
        """Let our last messages go to the end of the file."""
        if (errors := self._errors) is not None and not self.is_saved:
            self._errors, self._offered = None, set()
            with contextlib.suppress(OSError), open(f"/proc/self/fd/{errors}", "ab") as file:
                os.dup2(file.fileno(), 2)
            os.close(errors)
