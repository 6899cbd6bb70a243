"""Types the transcripts of the guide into a shell at a terminal, and compares what it prints.

A transcript is a block marked `console`.  Its output must match line by line, apart from blanks, times, sizes, ids, the
user's name and directory, and the table columns in `MEASURED`.  "…" stands for the rest of a line or, alone, for any
lines.  A command whose comment is "a little later" is repeated until it matches.
"""

import os
import re
import select
import subprocess
import time

from omcore.common.paths import manual

PROMPT = r"<status (\d+)>"
BASHRC = "PS1='<status $?>'; unset HISTFILE; VIRTUAL_ENV_DISABLE_PROMPT=1\n"
SECONDS = 200
MEASURED = {"LOAD", "CPU%", "MEMORY", "CORES", "MEM", "TIME", "ENDED", "CPU-TIME", "PEAK"}
VARYING = {
    r"\b[\d.]+ (?:s|[KMG]iB)\b": r"[\d.]+ (?:m?s|[KMG]iB)",
    r"\b[0-9a-f]{32}\b": r"[0-9a-f]{32}",
    r"\b[0-9a-f]{8}\b": r"[0-9a-f]{8}",
    r"\b471\d\b": r"\d+",
    r"/home/ana/work|\bana\b": r"\S+",
    r" ?…": r".*",
}


def steps(page):
    """The commands of a page, each with the output that the page shows."""
    blocks = re.findall(r"^```console\n(.*?)^```", (manual() / f"guide/{page}.md").read_text("utf-8"), re.M | re.S)
    return [tuple(step.split("\n", 1)) for step in re.split(r"^\$ ", "".join(blocks), flags=re.M)[1:]]


def matches(shown, printed):
    pattern, columns = "", []
    for line in filter(None, shown.splitlines()):
        cells = re.split(r"  +", line.strip())
        # The queue chooses the node of a task.
        loose = MEASURED | ({"NODE"} if "TASK" in columns else set())
        parts = [".+" if loose & set(columns[at : at + 1]) else _pattern(cell) for at, cell in enumerate(cells)]
        pattern += r"(?:.*\n)*" if line == "…" else " ".join(parts) + r"\n"
        if line.isupper():
            columns = cells
    lines = (" ".join(line.split()) for line in printed.splitlines())
    return bool(re.fullmatch(pattern, "".join(f"{line}\n" for line in lines if line)))


def _pattern(text):
    pieces = re.split(f"({'|'.join(VARYING)})", text)
    return "".join(
        next((loose for example, loose in VARYING.items() if re.fullmatch(example, piece)), re.escape(piece))
        for piece in pieces
    )


class Terminal:
    """The standard streams of a command that runs bash on a terminal, with `BASHRC`."""

    def __init__(self, stack, words, cwd=None):
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        self.process = stack.enter_context(subprocess.Popen(words, cwd=cwd, **pipes))
        stack.callback(self.process.terminate)
        self.expect(PROMPT)

    def expect(self, pattern):
        data, end = b"", time.monotonic() + SECONDS
        while not (found := re.search(pattern, data.decode(errors="replace"))):
            assert time.monotonic() < end, data
            if select.select([self.process.stdout], [], [], 1)[0]:
                assert (more := os.read(self.process.stdout.fileno(), 65536)), data
                data += more
        print(found.string)
        return found

    def type(self, line):
        """Return the exit status of a command, and what stays on the screen of its output."""
        os.write(self.process.stdin.fileno(), f"{line}\n".encode())
        prompt = self.expect(PROMPT)
        _echo, *lines = re.sub(r"\x1b\[[\d;?]*\w", "", prompt.string[: prompt.start()]).split("\n")
        return int(prompt[1]), "\n".join(line.rstrip("\r").rpartition("\r")[2] for line in lines)

    def check(self, command, shown):
        """Type a step of a transcript.  It may fail only if the page shows a failure."""
        end = time.monotonic() + (SECONDS / 2 if command.endswith("# a little later") else 0)
        while True:
            status, printed = self.type(command)
            if matches(shown, printed) and (status == 0 or re.search(r"^no:|\d failed", shown, re.M)):
                return
            assert time.monotonic() < end, f"$ {command}\n{printed}status {status}, but the guide shows:\n{shown}"
            time.sleep(0.2)  # the CPU is for what is awaited
