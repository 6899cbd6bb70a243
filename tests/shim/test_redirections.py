"""The shim and `omview run` together do to the caller's files what the job's calls would have done to them."""

import os
import random
import struct

import pytest

from omcore.capture.saved_streams import SavedStreams
from omcore.jobs.home.descriptors import ABSENT_S
from omcore.jobs.home.redirections import RedirectionRelay
from omcore.protocol import pieces, records
from omcore.shim.inherited.named_files import NamedFiles
from omcore.shim.protocol import StartNamedFile, StartRedirections, StartStreamFile
from omcore.shim.stdio import Relay
from omcore.types.redirections import RedirectedFile
from omview.terminal.delivery import Deliveries
from omview.terminal.steps import Steps


def relay_with(number, position, size):
    relay, file = Relay([]), StartStreamFile(number, position, size)
    relay.redirections.begin(StartRedirections(shares_input=number == 0, files=[file]), at_home=False)
    return relay


def moved(relay):
    relay.drain()
    relay.input.pull_back(None)
    copy = Relay.load(records.unpack(records.pack(relay.save()), SavedStreams))
    relay.close()
    copy.input.push_back(None)
    return copy


def sent_by(relay):
    sent = []
    relay.redirections.look(False, False, sent.append)
    return [pieces.unpack(piece) for piece in sent]


def deliver(relay, delivery):
    stream = relay.streams["out"]
    relay.drain()
    for subject, serial, _, steps in sent_by(relay):
        assert stream.held_from is None or stream.held_from >= stream.base
        delivery.plan(serial, steps)
        relay.redirections.answered(pieces.pack(subject, serial + len(steps) // pieces.STEP.size))
    assert stream.held_from is None
    delivery.write(stream.base, bytes(stream.kept))
    stream.sent = stream.buffered
    stream.acknowledge(stream.sent)


def change(relay, model, dice):
    file, data, place = relay.redirections.files[1], dice.randbytes(dice.randrange(1, 30)), dice.randrange(200)
    match dice.randrange(5):
        case 0:
            file.seek(os.lseek(model, place, os.SEEK_SET))
        case 1:
            file.write_at(place, data)
            os.pwrite(model, data, place)
        case 2:
            file.truncate(place)
            os.ftruncate(model, place)
        case _:
            os.write(relay.job_fds[1], data)
            os.write(model, data)
    assert (file.position, file.size) == (os.lseek(model, 0, os.SEEK_CUR), os.fstat(model).st_size)


@pytest.fixture
def files():
    both = os.memfd_create("real"), os.memfd_create("model")
    for fd in both:
        os.write(fd, b"before")
    delivery = Deliveries().open("out", both[0])
    delivery.steps = Steps(RedirectedFile(both[0], 6, 6))
    yield *both, delivery
    for fd in both:
        os.close(fd)


def state_of(fd):
    return os.pread(fd, 9999, 0), os.lseek(fd, 0, os.SEEK_CUR)


@pytest.mark.parametrize("seed", range(10))
def test_an_output_file_ends_as_if_the_job_had_it_itself(files, seed):
    (real, model, delivery), relay, dice = files, relay_with(1, 6, 6), random.Random(seed)
    for _ in range(60):
        change(relay, model, dice)
        if dice.random() < 0.2:
            deliver(relay, delivery)
        elif dice.random() < 0.2:
            relay = moved(relay)
    deliver(relay, delivery)
    delivery.finish()
    assert state_of(real) == state_of(model)
    assert relay.redirections.settled()
    relay.close()


def test_a_header_is_rewritten_in_its_place_behind_a_message_of_omview(files):
    (real, _, delivery), relay = files, relay_with(1, 6, 6)
    os.write(real, b" it waits ")
    os.write(relay.job_fds[1], b"rows: ?")
    relay.redirections.files[1].write_at(12, b"1")
    deliver(relay, delivery)
    delivery.finish()
    assert state_of(real) == (b"before it waits rows: 1", 23)
    relay.close()


def test_a_restarted_job_does_not_inherit_the_seeks_of_its_lost_run(files):
    (real, _, delivery), relay = files, relay_with(1, 6, 6)
    os.write(relay.job_fds[1], b"kept")
    deliver(relay, delivery)
    checkpoint = relay.save()
    relay.redirections.files[1].seek(30)
    os.write(relay.job_fds[1], b"lost")
    deliver(relay, delivery)
    relay.close()
    relay = Relay.load(checkpoint)
    delivery.rewind(4)
    os.write(relay.job_fds[1], b"again")
    deliver(relay, delivery)
    delivery.finish()
    assert (state_of(real), delivery.differs) == ((b"beforekeptagain", 15), False)
    relay.close()


def test_a_seek_that_nobody_takes_fails_the_job_and_holds_nothing_back():
    relay = relay_with(1, 6, 6)
    relay.redirections.files[1].seek(0)
    home, (piece,) = RedirectionRelay(relay.redirections.answered, ABSENT_S), sent_by(relay)
    assert home.from_runner(pieces.pack(*piece), 0.0)
    assert (relay.redirections.settled(), relay.streams["out"].held_from) == (False, 0)
    home.from_runner(pieces.pack(*piece), ABSENT_S + 1)
    assert (relay.redirections.settled(), relay.redirections.failed) == (True, True)
    assert relay.streams["out"].held_from is None
    assert b"cannot seek in its output" in relay.streams["err"].kept
    relay.close()


def read(relay, content, start, count):
    """Read as the job does, while the input comes as a stream or in answers."""
    entry, got = relay.input, b""
    os.set_blocking(relay.job_fds[0], False)
    for _ in range(1000):
        if len(entry.queue) < 100_000:
            entry.accept(entry.received, content[start + entry.received :][:65536])
        entry.end(len(content) - start) if start + entry.received == len(content) else None
        entry.write()
        for subject, at, _, data in sent_by(relay):
            assert subject == pieces.INPUT_AT or data == struct.pack("<Q", start)
            relay.redirections.answered(pieces.pack(subject, at, data=content[at : at + pieces.MOST_DATA]))
        try:
            got += (data := os.read(relay.job_fds[0], count - len(got)))
        except BlockingIOError:
            continue
        if not data or len(got) == count:
            return got
    raise AssertionError("the job waits for ever")


@pytest.mark.parametrize(("seed", "size"), list(enumerate([100, 100, 150_000, 2_000_000, 2_000_000, 2_000_000])))
def test_an_input_file_reads_as_if_the_job_had_it_itself(seed, size):
    dice = random.Random(seed)
    content, relay, position = dice.randbytes(size), relay_with(0, 9, size), 9
    for _ in range(30):
        count = dice.choice((1, 4096, 100_000))
        assert read(relay, content, 9, count) == (data := content[position : position + count])
        position += len(data)
        if dice.random() < 0.3:
            relay = moved(relay)
        assert relay.input.position == position
        if dice.random() < 0.5:
            position = dice.choice((max(0, position - 50), position + 50, dice.randrange(size + 9)))
            relay.input.seek(position)
    relay.close()


def offered(path, /, **changes):
    found = os.stat(path)
    file = {"number": 0, "path": str(path), "flags": os.O_RDONLY, "position": 2}
    file |= {"inode": found.st_ino, "changed_ns": found.st_ctime_ns}
    (named := NamedFiles()).open([StartNamedFile(**file | changes)])
    return named


def announced(named):
    sent = []
    named.look(0.0, False, sent.append)
    return [pieces.unpack(piece)[:2] for piece in sent]


def test_a_job_gets_its_input_file_at_the_callers_position_and_reports_its_own(tmp_path):
    (tmp_path / "in").write_text("1\n2\n3\n")
    named, sent = offered(tmp_path / "in"), []
    assert announced(named) == [(pieces.HAS_INPUT, 1)]
    assert os.read(named.fds[0], 2) == b"2\n"
    named.look(0.0, True, sent.append)
    assert (sent, named.fds) == ([pieces.pack(pieces.POSITIONS, 0, data=pieces.POSITION.pack(0, 4))], {})
    assert named.owes()
    named.answered(*pieces.unpack(sent[0]))
    assert not named.owes()


@pytest.mark.parametrize("changes", [{"inode": 1}, {"changed_ns": 1}, {"path": "/nowhere"}])
def test_an_input_is_forwarded_unless_its_name_leads_to_the_very_same_file(tmp_path, changes):
    (tmp_path / "in").touch()
    assert announced(offered(tmp_path / "in", **changes)) == [(pieces.HAS_INPUT, 0)]


def test_a_name_cannot_lead_through_a_descriptor_of_the_shim(tmp_path):
    with open(tmp_path / "in", "w") as file:
        assert not offered(f"/proc/self/fd/{file.fileno()}").fds
