"""Fields decide, whatever a message says."""

from __future__ import annotations

import ast
import asyncio
import sqlite3
from contextlib import closing
from pathlib import Path
from unittest.mock import Mock

import msgspec
import pytest

from omcore.client.socket import error_of
from omcore.errors import NEEDS_CRIU, TRANSIENT, OmError, Refused
from omcore.handoff.outcome import EndRecord, outcome_of
from omcore.handoff.records import End, How
from omcore.jobs.home.exit_messages import end_of_saved, end_of_suspended
from omcore.jobs.home.home_job import HomeJob
from omcore.monitor.history import FILE, HistoryFile
from omcore.pods.control.reply_errors import checkpoint_error
from omcore.protocol.codec import pack, unpack
from omcore.protocol.messages import Answer, Nothing
from omcore.protocol.requests import Failed
from omcore.runtime.rpc import Calls
from omcore.scheduling.driver.job_fates import farewell
from omcore.shim.answers import Failure
from omcore.types import SAVED_STATUS, Check, PastEvent, replace
from omcore.users.visibility import Sight

RELEASED = "Try again in a moment."
OTHER = "Give it a second."


def received(value, *without):
    """The value as it arrives from a node that does not know these fields."""
    fields = msgspec.msgpack.decode(pack(value))
    return unpack(pack({name: one for name, one in fields.items() if name not in without}), type(value))


async def raised_across_nodes(error, *without) -> OmError:
    async def refuse(sender, question):
        raise error

    loop = asyncio.get_running_loop()

    def answer(node, message: Answer):
        loop.call_soon(ash.received, "birch", received(message, *without))

    birch = Calls(answer, refuse, 1)
    ash = Calls(lambda node, message: birch.received("ash", message), refuse, 1)
    with pytest.raises(Refused) as raised:
        await ash.ask("birch", Nothing(), Nothing, 30, "birch", foreign=True)
    return raised.value


@pytest.mark.parametrize(("hint", "code"), [(OTHER, TRANSIENT), (RELEASED, ""), ("Fetch it.", NEEDS_CRIU)])
async def test_an_error_keeps_its_code_on_its_way(hint, code):
    assert (await raised_across_nodes(Refused("no", hint, code=code))).code == code
    assert error_of(received(Failed("Refused", "no", hint, code))).code == code


@pytest.mark.parametrize(("hint", "transient"), [(OTHER, True), (RELEASED, False)])
def test_a_check_says_whether_it_is_transient(hint, transient):
    check = Check.refusal("busy", "it is busy", hint, transient)
    assert received(check).transient is transient


@pytest.mark.parametrize(
    ("reply", "transient"),
    [
        ({"hint": OTHER, "transient": True}, True),
        ({"hint": RELEASED, "transient": False}, False),
        ({"hint": OTHER, "unfit": True, "transient": True}, True),
        ({"log": "Error (criu/sk-tcp.c:1): In-flight connection", "transient": False}, True),
        ({"log": "Error (criu/files.c:1): io_uring\nError (criu/sk-tcp.c:1): In-flight connection"}, False),
    ],
)
def test_a_shims_reply_says_whether_it_is_transient(reply, transient):
    assert checkpoint_error(Failure(**{"text": "no", "hint": "", "log": ""} | reply)).transient is transient


@pytest.mark.parametrize(
    ("reply", "late"),
    [
        ({"text": "criu ran out of time", "late": True}, True),
        ({"text": "it took longer", "late": False}, False),
    ],
)
def test_a_late_criu_is_not_explained_by_its_log(reply, late):
    error = checkpoint_error(Failure(**{"hint": "", "log": "Error (criu/files.c:1): io_uring"} | reply))
    assert (error.text == reply["text"]) is late


ENDS = {
    "saved": end_of_saved("/a.omview", (1, 2)),
    "suspended": end_of_suspended("for a drain"),
    "shutdown": End(How.KILLED, -15, (1, 2), farewell("birch", "it is locked"), cause="shutdown"),
}


@pytest.mark.parametrize(("cause", "outcome"), [("saved", "taken away"), ("shutdown", "interrupted")])
def test_a_task_is_run_again_by_the_cause_of_its_end(cause, outcome):
    end = replace(ENDS[cause], status=3) if cause == "shutdown" else ENDS[cause]
    assert outcome_of(EndRecord(end=received(replace(end, text=OTHER)))).kind == outcome
    assert outcome_of(EndRecord(end=received(replace(end, cause="")))).kind == "failed"


def test_a_job_is_suspended_whatever_its_journal_calls_it():
    def reason(end):
        return HomeJob.suspended.fget(Mock(end=received(end)))

    assert reason(replace(ENDS["suspended"], text=OTHER)) == "for a drain"
    assert reason(End(How.EXITED, SAVED_STATUS, text="suspended by the user", cause="")) == ""


def test_other_users_see_no_private_alert(tmp_path):
    history = HistoryFile(tmp_path)
    alerts = [
        PastEvent(1, "alert", "secret", "rule: jobs cpu>1", private=True),
        PastEvent(2, "alert", "ash", "jobs is the first word", private=False),
    ]
    history.write(0, (), alerts)
    with closing(sqlite3.connect(tmp_path / FILE)) as older, older:
        older.execute("insert into event values (3, 'alert', 'secret', 'processes cpu>1 -> notify')")
        older.execute("insert into event values (4, 'alert', 'birch', 'load>1 -> notify')")
    for events in (history.latest(9), history.read(60, 60, 1).events):
        assert [one.subject for one in Sight("ana", names=True).events(map(received, events))] == ["birch", "ash"]
    history.close()


def test_whatever_promises_a_moment_is_marked_as_transient():
    unmarked = []
    for path in (Path(__file__).parents[2] / "omcore").rglob("*.py"):
        if "IN_A_MOMENT" not in (source := path.read_text("utf-8")):
            continue
        for call in ast.walk(ast.parse(source)):
            given = isinstance(call, ast.Call) and any(getattr(one, "id", "") == "IN_A_MOMENT" for one in call.args)
            if given and "transient" not in ast.unparse(call).lower():
                unmarked.append(f"{path.name}:{call.lineno}")
    assert unmarked == []
