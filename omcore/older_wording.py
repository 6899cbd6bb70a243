"""The sentences by which earlier releases said what a field says now.

Their nodes, shims and stored records lack those fields.  Each function here supplies one, where such a message or
record is decoded.  These sentences never change, however today's messages are worded.

Older nodes still decide by them, so today's messages must fit them as long as those nodes can be members.
"""

from __future__ import annotations

from omcore.errors import MAY_HAVE_STARTED, NEEDS_CRIU, TRANSIENT


def is_transient(hint: str) -> bool:
    """Return whether a hint says that another try may succeed.  A node's name may come first."""
    return hint.endswith("Try again in a moment.")


def error_code(text: str, hint: str) -> str:
    """Return `OmError.code`."""
    if is_transient(hint):
        return TRANSIENT
    if "CRIU" in text and "doctor --fix" in text + hint:
        return NEEDS_CRIU
    return MAY_HAVE_STARTED if text == "That job cannot be started twice." else ""


def misses_own_files(text: str) -> bool:
    """Return whether an engine for all users looks for files of omview that an update has moved."""
    return "A deputy's files cannot be written: No such file or directory" in text


def criu_was_late(text: str) -> bool:
    """Return whether a shim says that it has killed CRIU at its deadline."""
    return "took longer" in text


def cause_of_end(text: str, has_saved_status: bool) -> tuple[str, str]:
    """Return `End.cause` and `End.suspended`."""
    if has_saved_status and text.startswith("suspended "):
        return "suspended", text.removeprefix("suspended ")
    if has_saved_status and is_saved(text):
        return "saved", ""
    return "shutdown" if text.startswith("ended as ") and " went down" in text else "", ""


def is_saved(text: str) -> bool:
    """Return whether the last words on a job say that it was saved in a file."""
    return text.startswith("saved in ")


def is_dropped(note: str) -> bool:
    """Return whether the note of an ended job says that its user gave it up."""
    return note.startswith("a person gave it up")


def subject_of_note(note: str) -> str:
    """Return `JobView.note_about`."""
    return "files" if "its files in /tmp" in note else "waiting" if note.startswith("it waits") else ""


def is_private(kind: str, text: str) -> bool:
    """Return whether an event is an alert about jobs or processes."""
    return kind == "alert" and text.startswith(("jobs ", "processes "))


def is_best(verdict: str) -> bool:
    """Return `Forecast.best`."""
    return verdict.startswith("best")


def prospect(why_not: str) -> str:
    """Return `Kept.prospect`."""
    if not why_not:
        return "good"
    if why_not.startswith("if it is lost, its restart may need "):
        return "warning"
    if why_not == "the checkpoint is damaged":
        return "damaged"
    return "remediable" if "omview restore" in why_not else "refused"
