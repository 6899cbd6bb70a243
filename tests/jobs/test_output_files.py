"""An output file is read a chunk at a time, and only if it is a regular file."""

import asyncio
import os
import threading

import pytest

from omcore.jobs.home import output_files
from omcore.jobs.home.output_files import NOTHING, Question, files_of, read, with_files
from omcore.language.failures import last_error
from omcore.protocol.codec import CHUNK
from omcore.types import OutputFiles
from omcore.users.run_as import UserRunner

ME = UserRunner(None, None)


@pytest.mark.parametrize(
    ("out", "err", "files"),
    [
        ("log", "", OutputFiles("/data/log")),
        ("log", "./log", OutputFiles("/data/log")),
        ("/dev/null", "errors", OutputFiles("", "/data/errors")),
        ("/dev/shm/log", "/dev/stderr", OutputFiles("/dev/shm/log")),
        ("../proc/self/fd/1", "", None),
        ("", "", None),
    ],
)
def test_only_files_count_and_each_once(out, err, files):
    assert files_of("/data", out, err) == files


def test_a_question_gets_one_chunk_and_a_file_that_was_emptied_begins_again(tmp_path):
    (path := tmp_path / "log").write_bytes(b"a" * CHUNK + b"end")
    first, last = read(Question(str(path), 0, 0)), read(Question(str(path), 0, 3))
    assert (len(first.data), first.more, last.offset, last.data, last.more) == (CHUNK, True, CHUNK, b"end", False)
    path.write_bytes(b"new")
    assert read(Question(str(path), CHUNK, 0)).data == b"new"


@pytest.mark.parametrize("make", [os.mkfifo, os.mkdir, lambda path: path.symlink_to("other")])
async def test_what_is_no_regular_file_is_not_read(tmp_path, make):
    (tmp_path / "other").write_text("private")
    make(tmp_path / "log")
    found = await with_files(NOTHING, files_of(str(tmp_path), "log"), ME, (0, 0, 0), 0)
    assert (found.streams, found.unread) == (
        NOTHING.streams,
        f"{tmp_path}/log cannot be read: It is not a regular file.",
    )


async def test_a_disk_that_hangs_takes_one_thread(monkeypatch):
    answers, asked = threading.Event(), []
    monkeypatch.setattr(output_files, "WITHIN_S", 0.01)
    monkeypatch.setattr(output_files, "_overdue", {})
    monkeypatch.setattr(UserRunner, "call", lambda *words: (asked.append(words), answers.wait()))
    try:
        for _ in range(3):
            assert "not responding" in (await with_files(NOTHING, OutputFiles("/log"), ME, (0, 0, 0), 0)).unread
    finally:
        answers.set()
    await asyncio.gather(*output_files._overdue.values())
    assert len(asked) == 1


@pytest.mark.parametrize(
    ("printed", "kind", "error"),
    [
        ("unlucky\n", "CalledProcessError", "unlucky"),
        ("", "CalledProcessError", "why"),
        ("busy\n", "ValueError", "why"),
    ],
)
def test_the_error_of_a_rule_is_found_before_snakemakes_report(printed, kind, error):
    report = f"RuleException:\n{kind} in file x\nwhy\n[Tue Jan 5]\nError in rule fit:\n    jobid: 0\nWorkflowError:\n"
    log = f"rule fit:\n    jobid: 0\n{printed}{report}At least one job did not complete successfully.\n"
    assert last_error(log.encode()) == error
