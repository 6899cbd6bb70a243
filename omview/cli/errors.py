"""Turns errors into sentences and exit codes; every command ends here.

Exit codes: 0 done, 1 refused or failed, 2 wrong usage, 130 interrupted.  `omview run` passes on the job's own, or 127
and 126 like a shell if the program is not found or cannot be executed.
"""

from __future__ import annotations

import contextlib
import errno
import os
import sys
import time
import traceback
from collections.abc import Callable
from typing import Any

from omcore.errors import OmError
lazy from omcore.common.paths import find_paths, make_private
lazy from omcore.common.text import clean

INTERRUPTED = 130
_NO_ROOM = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)


def run_reporting_errors(work: Callable[[], Any]) -> int:
    """Run a command and return its exit code.  An exception becomes a short message instead of a traceback."""
    try:
        result = work()
        sys.stdout.flush()
    except OmError as error:
        from omview.cli.help_links import point_to_manual

        complain(error.text, error.hint)
        point_to_manual([error.code])
        return error.exit_code
    except KeyboardInterrupt:
        return INTERRUPTED
    except BrokenPipeError:
        # The reader closed the pipe (`| head`). Exit quietly, and keep Python from flushing into it again.
        _drop_output()
        return 1
    except Exception as error:
        if isinstance(error, OSError) and error.errno in _NO_ROOM:
            return _no_room(error)
        if isinstance(error, AttributeError) and sys.stdout is None and error.obj is None:
            complain("The standard output is closed.", "To discard the output, use >/dev/null.")
            return 1
        # Print one line for an unexpected error, and write the traceback to the crash log.
        return _crash(error)
    return result if isinstance(result, int) else 0


def complain(text: str, hint: str = "") -> None:
    """Print an error to standard error, and below it the remedy."""
    text = clean(text.strip(), 1000)
    # Not capitalised: the first word may be the name of a job or a node, which has to be typed as it is shown.
    print(f"omview: {text}{'' if text.endswith(('.', '?', '!')) else '.'}", file=sys.stderr)
    if hint:
        print(f"  hint: {clean(hint.strip(), 1000)}", file=sys.stderr)


def _drop_output() -> None:
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


def _no_room(error: OSError) -> int:
    try:
        if sys.stdout is not None:
            sys.stdout.flush()
    except OSError:
        _drop_output()  # or Python tries again as it exits
    what = error.filename or "The output, or another file,"
    with contextlib.suppress(OSError):  # errors may go to the same disk
        complain(f"{what} cannot be written: {error.strerror}.", "Make room, or write to another disk.")
    return 1


def _crash(error: Exception) -> int:
    story = "".join(traceback.format_exception(error))
    where = ""
    with contextlib.suppress(OSError, OmError):
        path = find_paths().crash_log
        make_private(path.parent)
        descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_NOFOLLOW, 0o600)
        with open(descriptor, "a") as log:
            log.write(f"{time.strftime('%Y-%m-%d %H:%M:%S')} omview\n{story}\n")
        where = f"please report it with the end of {path}"
    complain(f"internal error: {type(error).__name__}: {error}", where)
    return 1
