"""Turns a shim's reply to a failed call into the error that the user sees."""

from __future__ import annotations

import errno
import os

from omcore.common.text import clean
from omcore.errors import (
    BUG,
    IN_A_MOMENT,
    TRANSIENT,
    CheckpointFailed,
    CommandNotExecutable,
    CommandNotFound,
    CopyDiffers,
    ImageRefused,
    OmError,
    PodError,
    WrongProcessor,
)
from omcore.host.criu import (
    explain,
    is_transient,
)
from omcore.shim.answers import Failure


def start_error(failure: Failure) -> PodError:
    """Return the error for a job that could not be started."""
    if not failure.step:
        return pod_error(failure)
    why = os.strerror(failure.errno)
    step, found = failure.step, bool(os.path.exists(failure.subject))
    subject = clean(failure.subject, 300)
    if step == "exec" and failure.errno == errno.ENOENT:
        if "/" in subject and found:
            return CommandNotExecutable(
                f"{subject}: its interpreter was not found", "See its first line: #!", missing=subject
            )
        hint = "Check the spelling, and PATH in the job's environment."
        return CommandNotFound(f"{subject}: command not found", hint, missing=subject)
    if step == "exec":
        return CommandNotExecutable(f"{subject}: {why}", "Is it a program, and may you run it?", missing=subject)
    if step == "output":
        text = f"The output cannot be written to {subject}: {why}"
        return CommandNotExecutable(text, "Name a file that the job's node may write.", missing=subject)
    if step == "input":
        why = "it has changed since the job was submitted" if failure.errno == errno.ESTALE else why
        text = f"The input cannot be read from {subject}: {why}"
        return CommandNotExecutable(text, "Keep that file as it is until the job has started.", missing=subject)
    if step == "cwd":
        hint = "The working directory must exist inside the pod; /run is empty there."
        return PodError(f"{subject}: {why}", hint, missing=subject)
    return PodError(f"cannot start the job ({step} {subject}): {why}")


def unconfirmed_error[E: OmError](kind: type[E], fields: list[str]) -> E:
    """Return the error for a call whose shim has not confirmed these safeguards."""
    text = f"its pod did not confirm a safeguard ({', '.join(fields)})"
    return kind(text, "If it has not moved since an update, move it home first; otherwise report this as a bug.")


def failure_code(failure: Failure) -> str:
    """Return `OmError.code` for a shim's reply to a call that has failed."""
    if failure.bug:
        return BUG
    transient = is_transient(failure.log) if failure.log else failure.transient
    return TRANSIENT if transient else ""


def pod_error(failure: Failure) -> PodError:
    """Return the error for a call that does not save or restore the job."""
    return PodError(failure.text, failure.hint, code=failure_code(failure))


def checkpoint_error(failure: Failure) -> CheckpointFailed:
    """Return the error for a failed dump or restore, explained from CRIU's log if there is one."""
    code = failure_code(failure)
    if failure.doctored:
        return ImageRefused(failure.text, failure.hint, code=code)
    if failure.unfit:
        return WrongProcessor(clean(failure.text, 360), failure.hint, code=code)
    if failure.differs:
        hint = IN_A_MOMENT if code == TRANSIENT else "Leave it where it is, or try again when it no longer has that."
        return CopyDiffers(f"the copy would not be the same: {clean(failure.text, 360)}", hint, code=code)
    log = failure.log
    if not log and failure.in_criu:
        return CheckpointFailed(failure.text, "Run `omview doctor`.", in_criu=True)
    if not log:
        return CheckpointFailed(failure.text, failure.hint, code=code)
    sentence, hint = explain(log)
    if failure.late:
        sentence = failure.text
    return CheckpointFailed(sentence, hint, log, in_criu=True, code=code)
