"""The engine's side of a transfer, with workers whose reports are given."""

import itertools
import json
import socket
from types import SimpleNamespace

import pytest

from omcore.errors import PeerUnreachable, TransportError
from omcore.transfer import workers
from omcore.transfer.stream import ImageSender, new_ticket
from omcore.transfer.workers import ForkServer, Worker
from tests.transfer.kit import HOST


def report(event, **fields):
    return json.dumps({"event": event, **fields}).encode() + b"\n"


BEGAN = report("began", pid=0)  # no process, so none is waited for or killed
CONNECTED = BEGAN + report("connected")
UNANSWERED = BEGAN + report("failed", text="no answer", unanswered=True)
LISTENING = BEGAN + report("port", port=1)


class Forks:
    """Stands for the fork server's process.  Each new worker says the next of `scripts`, and then nothing."""

    process = None

    def __init__(self):
        self.scripts, self.workers = [], []

    def is_running(self):
        return True

    def fork(self):
        ours, worker = socket.socketpair()
        self.workers.append(worker)
        worker.sendall(self.scripts.pop(0))
        worker.shutdown(socket.SHUT_WR)
        return ours

    def hang_up(self):
        for worker in self.workers:
            worker.close()


@pytest.fixture
async def saying():
    """Makes the fork server for these scripts."""
    server = ForkServer()
    server._client = Forks()

    def make(*scripts):
        server._client.scripts += scripts
        return server

    yield make
    await server.close()


async def started(server, on_progress=None):
    worker = Worker(server, None, on_progress)
    await worker.start({})
    return worker


async def test_progress_is_passed_on_while_another_report_is_awaited(saying):
    seen = []
    worker = await started(
        saying(BEGAN + report("progress", done=1, total=2) + report("sent", bytes=2)), lambda *a: seen.append(a)
    )
    assert ((await worker.expect("sent"))["bytes"], seen) == (2, [(1, 2)])
    await worker.stop()


@pytest.mark.parametrize(
    ("said", "kills", "words"),
    [(report("failed", text="no space"), 0, "no space"), (b'{"eve', 0, "worker died"), (b"", 1, "out of memory")],
)
async def test_the_end_of_a_worker_is_explained(saying, monkeypatch, said, kills, words):
    monkeypatch.setattr(workers, "oom_kills", itertools.count(0, kills).__next__)
    worker = await started(saying(BEGAN + said))
    with pytest.raises(TransportError, match=words):
        await worker.expect("sent")
    await worker.stop()


async def test_a_worker_that_cannot_begin_says_why(saying):
    with pytest.raises(TransportError, match="no such user"):
        await started(saying(report("failed", text="no such user")))


async def test_a_transfer_that_was_not_started_can_be_stopped_but_not_used(saying):
    worker = Worker(saying(), None, None)
    await worker.stop()
    with pytest.raises(TransportError, match="not started"):
        await worker.tell({})


@pytest.mark.parametrize(("last", "reused"), [(report("idle"), True), (report("failed", text="cut"), False)])
async def test_only_a_worker_that_succeeded_gets_another_task(saying, last, reused):
    first = BEGAN + report("sealed") + report("delivered") + last + BEGAN + report("sent", by="first")
    server = saying(first, BEGAN + report("sent", by="second"))
    worker = await started(server)
    await worker.expect("sealed")
    await worker.stop()
    worker = await started(server)
    assert (await worker.expect("sent"))["by"] == ("first" if reused else "second")
    await worker.stop()


async def test_warming_up_a_running_server_takes_no_worker(saying):
    server = saying(CONNECTED)
    await server.warm_up()
    assert server._client.scripts == [CONNECTED]


def sender_of(server, closed=False, on_call=None):
    """A sender, and its way to the destination."""

    async def ask_to_call(transfer, host, port):
        if on_call:
            await on_call()

    way = SimpleNamespace(
        closed=closed, listen_address=lambda: (HOST, []), opening=lambda: "open its ports", ask_to_call=ask_to_call
    )
    return ImageSender("/", f"{HOST}:0", new_ticket(), fork_server=server, way=way), way


@pytest.mark.parametrize(
    ("closed", "scripts", "called_back"),
    [
        (False, [CONNECTED], False),
        (False, [UNANSWERED, LISTENING + report("connected")], True),
        (True, [LISTENING + report("connected")], True),
        (True, [LISTENING, CONNECTED], False),
    ],
)
async def test_the_direction_that_worked_is_remembered_and_tried_first(saying, closed, scripts, called_back):
    sender, way = sender_of(saying(*scripts), closed)
    await sender.start()
    await sender.close()
    assert way.closed is called_back


@pytest.mark.parametrize(("closed", "scripts"), [(False, [UNANSWERED, LISTENING]), (True, [LISTENING, UNANSWERED])])
async def test_if_neither_direction_works_the_hint_is_about_ports(saying, closed, scripts):
    sender, _ = sender_of(saying(*scripts), closed)
    with pytest.raises(PeerUnreachable) as caught:
        await sender.start()
    assert (caught.value.text, caught.value.hint) == ("no answer", "open its ports")


async def test_a_sender_that_was_closed_asks_for_no_call(saying):
    sender, _ = sender_of(saying(UNANSWERED, LISTENING + report("connected")))
    await sender.close()
    with pytest.raises(PeerUnreachable):
        await sender.start()


async def test_a_sender_that_is_closed_while_it_awaits_the_call_does_not_dial(saying):
    sender, way = sender_of(saying(LISTENING, CONNECTED), closed=True, on_call=lambda: sender.close())
    with pytest.raises(TransportError):
        await sender.start()
    assert way.closed


async def test_every_round_is_reported_and_the_last_says_why_it_was_given_up(saying):
    said = [report("round", figures=[n, 0, 0, 0, why], last=bool(why)) for n, why in enumerate(["", "too fast"])]
    sender, _ = sender_of(saying(CONNECTED + b"".join(said)))
    seen = []
    await sender.start()
    assert (await sender.ahead(1, 1, 1, seen.append), len(seen)) == ("too fast", 2)
    await sender.close()
