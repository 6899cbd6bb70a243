"""The parts of the file service that need no mount and no connection."""

import errno
import os
import random
from types import SimpleNamespace

import msgspec
import pytest

from omcore.files.service import wire
from omcore.files.service.server.hidden import FollowedPaths
from omcore.files.service.server.operations import _write, changed_runs
from omcore.files.service.view.cache import PASSING, Cache
from omcore.files.service.view.loop import Future, spawn
from omcore.files.service.view.made_up_errors import MadeUpErrors
from omcore.files.service.view.twin import PAGE, Twin
from omcore.forwarding import fuse
from omcore.host.linux import file_calls


def test_messages_come_whole_however_their_bytes_are_cut():
    dice, sent = random.Random(1), [wire.Answer(serial, data=bytes(serial * 7)) for serial in range(30)]
    stream, buffer, came = b"".join(map(wire.frame, sent)), bytearray(), []
    while stream:
        size = dice.randrange(1, 50)
        buffer, stream = buffer + stream[:size], stream[size:]
        came += [msgspec.msgpack.decode(body, type=wire.News) for body in wire.unframe(buffer)]
    assert (came, buffer) == (sent, b"")


def test_a_message_that_is_too_long_is_refused_by_its_header():
    with pytest.raises(ValueError, match="too long"):
        list(wire.unframe(bytearray(wire.MOST_FRAME.to_bytes(4, "big"))))


def test_the_largest_answers_fit_into_a_message():
    most = wire.NO_END
    facts = wire.Facts(*[most] * 9, (most,) * 3, most, True, True, None)
    link = wire.Entry(bytes(wire.LONGEST_NAME), msgspec.structs.replace(facts, target=bytes(4096)), most, 1, most)
    others = (wire.Entry(bytes(255), facts, most, 1, most),) * (wire.MOST_NAMES - wire.MOST_BORROWED)
    assert len(wire.frame(wire.Answer(entries=(link,) * wire.MOST_BORROWED))) < wire.MOST_FRAME
    link = msgspec.structs.replace(link, name=bytes(255))
    assert len(wire.frame(wire.Answer(entries=(link,) * wire.MOST_BORROWED + others))) < wire.MOST_FRAME


def test_any_number_of_names_goes_into_valid_requests():
    names = [b"%d" % number for number in range(2 * wire.MOST_BORROWED + 1)]
    sent = [wire.frame(wire.Request(1, 0, "", wire.Return((0, 0, 0), some))) for some in wire.batches(names)]
    assert [name for one in sent for name in msgspec.msgpack.decode(one[4:], type=wire.Request).call.names] == names


def test_the_changed_runs_of_a_page_are_exactly_its_changed_bytes():
    dice = random.Random(1)
    for _ in range(100):
        before, after = (bytes(dice.choices(b"\0\0\n\xff", k=40)) for _ in range(2))
        changed = [at for start, end in changed_runs(before, after) for at in range(start, end)]
        assert changed == [at for at in range(40) if before[at] != after[at]]


def test_a_mapped_page_is_refused_only_if_home_has_changed_the_same_bytes(tmp_path):
    (counters := tmp_path / "counters").write_bytes(b"100")
    with counters.open("r+b") as file:
        for page in (b"200", b"100"):
            with pytest.raises(OSError, check=lambda error: error.errno == wire.SAME_BYTES):
                _write(file.fileno(), wire.Write(1, 0, page, before=b"000"))
        _write(file.fileno(), wire.Write(1, 0, b"001", before=b"000"))
    assert counters.read_bytes() == b"101"


def test_a_waiter_continues_before_the_giver_does():
    answer, order = Future(), []

    async def wait():
        order.append(await answer)

    spawn(wait()), answer.give("answer"), order.append("recall")
    assert order == ["answer", "recall"]


def test_a_bug_in_a_handler_becomes_an_error_of_its_request(capsys):
    async def handler():
        raise KeyError

    assert (spawn(handler()).error.errno, "KeyError" in capsys.readouterr().err) == (errno.EIO, True)


def test_the_cache_drops_what_was_used_longest_ago_but_no_open_file(tmp_path):
    cache = Cache(str(tmp_path), 3 * 4096)
    cache.pin("open")
    for name in ("open", "used", "idle"):
        cache.keep(name, 0, b"x")
    cache.read("used", 0, 0, 1), cache.keep("new", 0, b"x")
    assert sorted(path.stem for path in tmp_path.iterdir()) == ["new", "open", "used"]


def test_the_cache_gives_half_of_its_room_up_at_a_quota(tmp_path, monkeypatch):
    def refuse(*_):
        raise wire.failure(errno.EDQUOT)

    cache = Cache(str(tmp_path), 1 << 20)
    for name in "abcd":
        cache.keep(name, 0, b"x")
    monkeypatch.setattr("omcore.files.service.view.cache.write_all", refuse)
    cache.keep("e", 0, b"x")
    assert sorted(path.stem for path in tmp_path.iterdir()) == ["c", "d"]


@pytest.mark.parametrize("damage", [lambda *_: b"", lambda own, _: own[:-1], lambda own, _: bytes(len(own)), max])
def test_a_block_that_a_power_cut_has_torn_is_not_read(tmp_path, damage):
    cache = Cache(str(tmp_path), 1 << 20)
    for name in ("a", "b", f"{PASSING}1"):
        cache.keep(name, 0, name.encode() * 9)
    first, second = sorted(tmp_path.glob("[ab].0"), key=lambda path: path.read_bytes())
    first.write_bytes(damage(first.read_bytes(), second.read_bytes()))  # `max` gives it the other's content
    cache = Cache(str(tmp_path), 1 << 20)
    assert (cache.read(first.stem, 0, 0, 1), cache.read(second.stem, 0, 0, 1)) == (None, second.stem.encode())
    assert list(tmp_path.iterdir()) == [second]


def test_a_twin_tells_only_pages_that_it_knows_whole_and_gives_its_room_back(tmp_path):
    twin = Twin(cache := Cache(str(tmp_path), 1 << 20))
    twin.note(PAGE - 1, b"a" * (PAGE + 2), whole=False)
    assert [twin.before(page * PAGE, PAGE) for page in range(3)] == [None, b"a" * PAGE, None]
    twin.note(PAGE, b"b", whole=False), twin.cut(PAGE + 2)
    assert twin.before(PAGE, PAGE) == b"ba"
    twin.forget(PAGE + 9, 1)
    assert twin.before(PAGE, PAGE) is None
    twin.close()
    assert cache.used == 0


def test_hidden_names_stay_hidden_while_a_directory_on_the_way_is_closed(tmp_path, monkeypatch):
    def refuse(*_):  # root would get through a real one
        raise PermissionError

    hidden, name = FollowedPaths([str(tmp_path / "keys")]), (file_calls.status(-1, bytes(tmp_path)).identity, b"keys")
    monkeypatch.setattr(file_calls, "status", refuse)
    monkeypatch.setattr(os, "open", refuse)
    hidden.refresh()
    monkeypatch.undo()
    for fd in hidden.inodes.values():
        os.close(fd)
    assert name in hidden.names & hidden.ways


@pytest.mark.parametrize("number", [errno.ENOSYS, 512, 524, None])
def test_an_error_that_the_kernel_would_reject_or_remember_becomes_eio(number):
    call = SimpleNamespace(thread=1, request=SimpleNamespace(operation=fuse.OPEN))
    assert MadeUpErrors(None, None, None).failed(call, number) == errno.EIO
