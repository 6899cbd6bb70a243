"""Start programs of the table in a plain shell, and have their owner's engine adopt them, for `make test-kinds`.

    python -m tests.kinds.adopted PLACE UID WORD...

It answers as `trial.py` does.  Root runs it, because only root's lab is in the initial user namespace.  The words start
Python as the user UID, who gets an engine of their own in the first host.  The program stays there.
"""

import asyncio
import contextlib
import functools
import json
import os
import subprocess
import sys
from pathlib import Path

from tests.kinds import trial

NOT_ADOPTED = "not_adopted"
OWN = "/run/omview-lab-user"
REOPEN = 'exec "$@" >"$0.out" 2>"$0.err"'  # they were opened outside the host
SHELL = '"$@" <&0 & exec <&- >&- 2>&-; echo $! >"$0"; wait $!'
"""As after `PROGRAM <in >out 2>err &` at a prompt, only the program has those files."""


def typed(where, python, *words):
    inside = [*trial.OMVIEW, "lab", "exec", "--name", where.name, "node1", "--", *python, "-m", "omview", *words]
    return subprocess.run(inside, stdin=subprocess.DEVNULL, capture_output=True, check=False)


def adopt(omview, pid, found):
    """A refusal counts as valid if the dry run has foreseen it."""
    result = json.loads(omview("migrate", "--yes", "--json", pid, "home").stdout)
    if result["ok"]:
        found.adopted, found.freeze_s = True, round(result["freeze_s"], 2)
    elif plan := omview("migrate", "--dry-run", "--json", pid, "home").stdout:
        if any(check["result"] == "no" for check in json.loads(plan)["checks"]):
            found.refused, found.says = NOT_ADOPTED, result["error"]
        else:
            found.failed = result["error"]


async def with_adoption(uid, python, where, program, work, plain, found):
    omview = functools.partial(typed, where, python)
    with contextlib.suppress(FileExistsError):
        os.mkdir(own := f"/proc/{where.up().hosts[0].pid}/root{OWN}", 0o700)
        os.chown(own, uid, uid)
        omview("serve", "--daemon")
    await asyncio.to_thread(subprocess.run, ["chown", "-R", f"{uid}:{uid}", work.parent], check=True)
    become, number = python[: python.index("-P") - 1], work.with_name(f"{work.name}.pid")
    number.unlink(missing_ok=True)
    session = ["setsid", "--wait", *(["--ctty"] if program.terminal else ["sh", "-c", REOPEN, str(work)])]
    run = trial.Run(where, program, work, [*session, *become, "bash", "-c", SHELL, str(number)])
    for stream in ("out", "err"):
        os.chown(f"{work}.{stream}", uid, uid)
    attempt = trial.Attempt(where, program, run, found)
    try:
        with contextlib.suppress(trial.Ended):
            async with asyncio.timeout(program.seconds):
                while not (number.exists() and number.read_text()):  # noqa: ASYNC110
                    await asyncio.sleep(0.05)
            await attempt.begun(job=False)
            run.type(program.typed[0])
            await attempt.at_work()
            await asyncio.sleep(trial.WORK_S)
            await asyncio.to_thread(adopt, omview, number.read_text().strip(), found)
        run.type(program.typed[1])
        found.harm = trial.difference(plain, await run.end(program.seconds))
    except TimeoutError:
        found.harm = f"hangs: {run.errors()}"
    finally:
        run.close()


if __name__ == "__main__":
    with contextlib.suppress(asyncio.CancelledError, KeyboardInterrupt):
        asyncio.run(trial.main(Path(sys.argv[1]), functools.partial(with_adoption, int(sys.argv[2]), sys.argv[3:])))
