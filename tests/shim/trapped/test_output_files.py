"""A worker or an adopted program seeks in the file that its deputy writes."""

import os
import struct

import pytest

from omcore.protocol import pieces
from omcore.shim.trapped import outputs
from omcore.shim.trapped.caller import IS_POSTPONED, RUNS, WAITS
from omcore.shim.trapped.deputy_files import DeputyFiles, SavedCalls
from tests.shim.kit import ON_X86
from tests.shim.trapped.kit import Trap, opened

pytestmark = ON_X86


@pytest.fixture
def trap(space, relay):
    os.write(relay.job_fds[2], b"12345")
    return Trap(space, stderr=relay.job_fds[2])


def sent_by(files):
    sent = []
    files.look(sent.append)
    return [pieces.unpack(piece)[1] for piece in sent]


def test_a_workers_seek_waits_for_the_output_before_it(trap, relay):
    files = outputs.Outputs(relay, [2])
    calls = [["written", 0, 5, 0], ["lseek", 2, -1, 1, 0, 0, outputs.FOR_WORKER]]
    assert files.for_deputy(trap.at("lseek", 2, -1, os.SEEK_CUR)) == calls
    assert files.for_deputy(trap.at("lseek", 0, 0, 0)) == []


def test_a_kept_file_has_no_output_to_wait_for(space, relay, stack, tmp_path, monkeypatch):
    monkeypatch.setattr(outputs, "SERVED", str(tmp_path))
    fd = opened(stack, tmp_path / "7", os.O_WRONLY | os.O_CREAT)
    trap, files = Trap(space, pass_fds=[fd]), outputs.Outputs(relay, [7])
    assert files.for_deputy(trap.at("pwrite64", fd, b"abc", 3, 9)) == [
        ["pwrite", 7, b"abc", 3, 9, 0, outputs.FOR_WORKER]
    ]
    assert files.descriptors([trap.pid]) == [1, 2, fd]
    assert outputs.Outputs(relay, []).descriptors([trap.pid]) == []


@pytest.mark.parametrize(("call", "verdict"), [(("fchmod", 2), None), (("ftruncate", 0), None), (("lseek", 0), RUNS)])
def test_other_calls_of_an_adopted_program_are_not_the_deputys(trap, relay, call, verdict):
    files = DeputyFiles(relay, SavedCalls([2]))
    assert files.enters(trap.at(*call).thread, holding=False) == verdict
    assert sent_by(files) == []


def test_an_adopted_program_gets_the_answer_to_its_own_call(trap, relay):
    files = DeputyFiles(relay, SavedCalls([2]))
    assert files.enters(trap.at("lseek", 2).thread, holding=False) == WAITS
    (serial,) = sent_by(files)
    for answered, result in ((serial - 1, 11), (serial, 22)):
        files.answered(pieces.pack(pieces.FILE_CALL, answered, pieces.MORE, struct.pack("<q", result)))
    assert (files.to_resume(holding=False), trap.answer) == ([trap.pid], 22)


def test_a_call_that_a_move_interrupts_keeps_its_serial(trap, relay):
    files = DeputyFiles(relay, SavedCalls([2]))
    files.enters(trap.at("lseek", 2).thread, holding=False)
    before = sent_by(files)
    assert files.to_resume(holding=True) == [trap.pid]
    assert files.enters(trap.at("lseek", 2).thread, holding=True) == IS_POSTPONED
    assert trap.is_postponed
    moved = DeputyFiles(relay, files.save())
    moved.enters(trap.at("lseek", 2).thread, holding=False)
    assert sent_by(moved) == before
