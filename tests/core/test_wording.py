"""Fields decide, whatever a message says; only what lacks the field is judged by its sentence."""

from __future__ import annotations

import ast
import asyncio
from pathlib import Path

import msgspec
import pytest

from omcore import older_wording
from omcore.client.socket import error_of
from omcore.cluster.protocol.codec import pack, unpack
from omcore.cluster.protocol.messages import Answer, Nothing
from omcore.cluster.protocol.requests import Failed
from omcore.engine.runtime.rpc import Calls
from omcore.errors import IN_A_MOMENT, NEEDS_CRIU, TRANSIENT, OmError, Refused
from omcore.moves.state_machine.messages import Undone, Voided
from omcore.moves.state_machine.records import NEVER
from omcore.pods.control.pod import _checkpoint_error
from omcore.types import Check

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


@pytest.mark.parametrize(
    ("text", "hint", "code"),
    [
        ("no", RELEASED, TRANSIENT),
        ("no", f"cedar says: {RELEASED}", TRANSIENT),
        ("birch has no CRIU.", "Run there: omview doctor --fix", NEEDS_CRIU),
        ("passt is missing.", "omview doctor --fix", ""),
    ],
)
async def test_an_older_engines_error_gets_its_code_from_the_sentence(text, hint, code):
    assert (await raised_across_nodes(Refused(text, hint), "code")).code == code
    assert error_of(received(Failed("Refused", text, hint), "code")).code == code
    for kind, more in ((Voided, {"images": False}), (Undone, {})):
        said = {"job": "0" * 32, "epoch": NEVER, "reason": text, "hint": hint, "code": "", **more}
        assert unpack(pack(said), kind).code == code


@pytest.mark.parametrize(("hint", "transient"), [(OTHER, True), (RELEASED, False)])
def test_a_check_says_whether_it_is_transient(hint, transient):
    check = Check.refusal("busy", "it is busy", hint, transient)
    assert received(check).transient is transient
    assert received(check, "transient").transient is (hint == RELEASED)


@pytest.mark.parametrize(
    ("reply", "transient"),
    [
        ({"hint": OTHER, "transient": True}, True),
        ({"hint": RELEASED, "transient": False}, False),
        ({"hint": OTHER, "unfit": True, "transient": True}, True),
        ({"differs": True, "momentary": True, "transient": False}, True),
        ({"log": "Error (criu/sk-tcp.c:1): In-flight connection", "transient": False}, True),
        ({"log": "Error (criu/files.c:1): io_uring\nError (criu/sk-tcp.c:1): In-flight connection"}, False),
        ({"hint": RELEASED}, True),
        ({"hint": OTHER}, False),
    ],
)
def test_a_shims_reply_says_whether_it_is_transient(reply, transient):
    assert _checkpoint_error({"text": "no", "hint": "", "log": ""} | reply).transient is transient


@pytest.mark.parametrize(
    ("reply", "late"),
    [
        ({"text": "criu ran out of time", "late": True}, True),
        ({"text": "it took longer", "late": False}, False),
        ({"text": "criu took longer than 5 s"}, True),
    ],
)
def test_a_late_criu_is_not_explained_by_its_log(reply, late):
    error = _checkpoint_error({"hint": "", "log": "Error (criu/files.c:1): io_uring"} | reply)
    assert (error.text == reply["text"]) is late


def test_older_nodes_still_understand_the_hint():
    assert older_wording.is_transient(IN_A_MOMENT)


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
