"""What `run --each` does with the file of failed lines."""

import os
from pathlib import Path
from unittest.mock import Mock

import pytest

from omcore.types import RunSpec
from omview.cli.run_each import Each, run_each
from omview.cli.run_queue import Rules

LINES = ["a", "echo 'b\nb'", "c"]


def ending_with(*done):
    async def run(work, *_):
        work.tally.done.update(done)

    return run


@pytest.fixture
def old(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(Each, "run", ending_with(1, 2, 3))
    Path("todo").write_text("\n".join(LINES))
    Path("todo.failed").write_text("echo 'b\nb'\nc\n")
    return Path("todo.failed")


def succeed(path: str = "todo", failed: str = "") -> None:
    assert run_each(path, LINES, RunSpec((), "/", ()), Rules(1), failed, Mock()) == 0


def test_failures_that_have_now_succeeded_are_removed(old: Path) -> None:
    succeed()
    assert not old.exists()
    succeed()


@pytest.mark.parametrize("text", ["", "a\nother\n", "# mine\na\n", "c\na\n"])
def test_a_file_with_other_contents_stays(old: Path, text: str) -> None:
    old.write_text(text)
    succeed()
    assert old.read_text() == text


@pytest.mark.parametrize("source", ["./todo.failed", "link", "-", "pipe"])
def test_a_file_that_may_be_the_input_stays(old: Path, source: str) -> None:
    os.symlink(old, "link")
    os.mkfifo("pipe")
    succeed(source, str(old))
    assert old.exists()


def test_links_and_files_of_other_users_stay(old: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    os.symlink(old, "link")
    succeed(failed="link")
    monkeypatch.setattr(os, "geteuid", lambda: os.getuid() + 1)
    succeed()
    assert Path("link").exists()


@pytest.mark.parametrize("exists", [False, True])
@pytest.mark.parametrize(
    ("source", "mode", "failed", "wanted"),
    [
        ("todo", 0o644, "todo.failed", 0o644),
        ("todo", 0o600, "todo.failed", 0o600),
        ("todo", 0o640, "todo.failed", 0o600),
        ("todo", 0o644, "other/failed", 0o600),
        ("-", 0o644, "failed", 0o600),
    ],
)
def test_failed_lines_are_no_more_readable_than_their_source(old, monkeypatch, source, mode, failed, wanted, exists):
    monkeypatch.setattr(Each, "run", ending_with(2))
    old.unlink()
    os.mkdir("other")
    os.chmod("todo", mode)
    mask = os.umask(0o022)
    try:
        if exists:
            Path(failed).touch()
        assert run_each(source, LINES, RunSpec((), "/", ()), Rules(1), failed, Mock()) == 1
    finally:
        os.umask(mask)
    assert (Path(failed).read_text(), os.stat(failed).st_mode & 0o777) == ("a\nc\n", wanted)
