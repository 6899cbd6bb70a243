"""A worker and its job see each other's calls in the order of one machine.  With a fault built in, they do not."""

import pytest

from tests.support.engines.kit import meet
from tests.support.workers.kit import MARKS, build_in, job

pytestmark = [*MARKS, pytest.mark.long, pytest.mark.shares_engines]

_ASKS = "        call.then = then\n"
FAULTS = {  # lines that are added to `CallConnection.ask`
    "store_buffering": """
        if call.number in (1, 1001, 1003):
            self._waiting += self.__dict__.pop("held", [])
        if call.number == 1001:  # a post is confirmed now, and made before the next write, post or wait
            self.held, call.then = [call], lambda *_: None
            self.start()
            return then(0, b"")
""",
    "message_passing": """
        if call.number == 1 and call.data == b"x\\0":  # a write is confirmed, and made two calls later
            self.held, call.then = [None, call], lambda *_: None
            return then(1, b"")
        self._waiting += [call, *filter(None, self.__dict__.get("held", [])[:1])]
        self.held = self.__dict__.get("held", [])[1:]
        return self.start()
""",
    "exclusion": """
        if call.number == 1000 and call.arguments[0] == self.__dict__.get("lock"):  # a try that fails is believed
            call.then = lambda *_: then(0, b"")
        if call.number == 1000:
            self.tries = self.__dict__.get("tries", 0) + 1
            self.lock = call.arguments[0] if self.tries == 2 else self.__dict__.get("lock")
""",
}


async def counted(root, ash, birch, test):
    await meet(ash, birch)
    async with job(ash, root, "litmus.py", test) as made:
        await made.send(*await made.workers(), "birch")
        status, (line,) = await made.end(200)
    assert status == 0
    return map(int, line.split())


@pytest.mark.parametrize("test", FAULTS)
async def test_nothing_forbidden_is_seen(root, ash, birch, test):
    forbidden, overlaps = await counted(root, ash, birch, test)
    assert forbidden == 0
    assert overlaps or test == "message_passing", "the two sides never met, so this has shown nothing"


@pytest.mark.parametrize("test", FAULTS)
async def test_a_fault_is_seen(root, ash, birch, test, monkeypatch):
    build_in(root, monkeypatch, "forwarding/call_connection.py", _ASKS, _ASKS + FAULTS[test])
    forbidden, _ = await counted(root, ash, birch, test)
    assert forbidden > 0
