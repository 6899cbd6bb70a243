"""What a successful `run --each` does with the failures of an earlier run."""

import os
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from omcore.types import RunSpec
from omview.cli.run_each import Each, Rules, run_each

LINES = ["a", "echo 'b\nb'", "c"]


@pytest.fixture
def old(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(Each, "run", AsyncMock(return_value=None))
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
