"""Who is taken for the other end of a stream, and whom a node agrees to call."""

import asyncio
import socket
from types import SimpleNamespace

import pytest

from omcore.errors import Refused
from omcore.protocol.messages import CallBack
from omcore.transfer.callers import caller_with, read_exactly
from omcore.transfer.connect import to_destination, wait_for_caller
from omcore.transfer.dial_direction import Ways
from omcore.transfer.frames import DATA, HEADER, HELLO, STREAM, TO_DEST, Frames, TransferError, Unanswered
from omcore.types import NodeId
from tests.transfer.kit import HOST, KEY, PATIENCE_S, TRANSFER, lines_of, quiet

NODE = NodeId("other")


def greeting(key=KEY, transfer=TRANSFER):
    return transfer + bytes([STREAM]) + Frames(key, transfer, TO_DEST).seal(HELLO, b"")


def with_header(length, kind):
    return greeting()[:17] + HEADER.pack(length, kind) + greeting()[17 + HEADER.size :]


@pytest.fixture
def listener():
    with socket.create_server((HOST, 0)) as made:
        made.settimeout(PATIENCE_S)
        yield made


def calling(listener, said):
    caller = socket.create_connection(listener.getsockname())
    caller.sendall(said)
    return caller


@pytest.mark.parametrize(
    "wrong",
    [greeting(key=b"?" * 32), greeting(transfer=b"?" * 16), with_header(0, DATA), with_header(1, HELLO), b""],
    ids=["key", "transfer", "kind", "length", "silent"],
)
def test_a_wrong_caller_is_passed_over_for_the_right_one(listener, wrong):
    with calling(listener, wrong), calling(listener, greeting()) as right:
        found, _ = wait_for_caller(listener, TRANSFER, KEY, PATIENCE_S, lines_of())
        with found:
            assert found.getpeername() == right.getsockname()


def test_a_source_dials_the_address_of_its_task(listener):
    with to_destination({"address": listener.getsockname()}, TRANSFER, KEY, quiet) as connection:
        assert connection.getpeername() == listener.getsockname()


def test_a_closed_port_is_not_taken_for_a_firewall():
    with socket.socket() as closed:
        closed.bind((HOST, 0))
        with pytest.raises(TransferError, match="does not answer") as caught:
            to_destination({"address": closed.getsockname()}, TRANSFER, KEY, quiet)
    assert not isinstance(caught.value, Unanswered)


async def test_the_caller_with_the_token_is_chosen(listener):
    with calling(listener, b"wrong"), calling(listener, b"token") as right:
        found = await caller_with(b"token", listener, 8)
        with found:
            assert found.getpeername() == right.getsockname()


async def test_a_caller_that_hangs_up_is_not_waited_for():
    ours, theirs = socket.socketpair()
    with ours, theirs:
        ours.setblocking(False)
        theirs.sendall(b"tok")
        theirs.close()
        with pytest.raises(ConnectionError):
            await read_exactly(ours, 5)


def ways(address_is_its_own):
    cluster = SimpleNamespace(is_at=lambda node, address: address_is_its_own)
    return Ways(SimpleNamespace(cluster=cluster), SimpleNamespace(waiting={}))


async def test_a_node_is_called_only_at_an_address_of_its_own(listener):
    address = "{}:{}".format(*listener.getsockname())
    with pytest.raises(Refused, match="does not belong"):
        await ways(False).to(NODE).call(address, b"refused")
    with await ways(True).to(NODE).call(address, b"token"), (await asyncio.to_thread(listener.accept))[0] as called:
        assert called.recv(16) == b"token"


async def test_nobody_is_called_back_for_a_stream_that_is_not_awaited(listener):
    question = CallBack(TRANSFER, "{}:{}".format(*listener.getsockname()))
    with pytest.raises(Refused, match="No such stream"):
        await ways(True).handlers().nodes[CallBack](NODE, question)
