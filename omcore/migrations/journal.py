"""The journal of a job at its home.

Up to e597673c, only the text of a job's end said that it was saved, suspended or ended by a shutdown, or what became of
its temporary files.  The sentences below are those of the stored files, however today's messages are worded.

Up to 0.2.0, a job that exited with 0 at a shutdown was done, and it stays so.
"""

from __future__ import annotations

from typing import Any

import msgspec

from omcore.types import SAVED_STATUS


def upgrade(payload: bytes) -> bytes:
    """Return a packed `Journal` in today's form.  A damaged one is returned as it is, for its reader to refuse."""
    try:
        journal = msgspec.msgpack.decode(payload, type=dict[str, Any])
    except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
        return payload
    end = journal.get("end")
    if not isinstance(end, dict) or "signum" in end or not isinstance(text := end.get("text"), str):
        return payload
    if "cause" not in end:
        end |= _cause(text, end.get("status") == SAVED_STATUS)
        end["of_files"] = "its files in /tmp" in text
    if end["cause"] == "shutdown" and end.get("status") == 0:
        end["cause"] = ""
    return msgspec.msgpack.encode(journal)


def _cause(text: str, has_saved_status: bool) -> dict[str, str]:
    if has_saved_status and text.startswith("suspended "):
        return {"cause": "suspended", "suspended": text.removeprefix("suspended ")}
    if has_saved_status and text.startswith("saved in "):
        return {"cause": "saved"}
    return {"cause": "shutdown" if text.startswith("ended as ") and " went down" in text else ""}
