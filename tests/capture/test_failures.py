"""What the reply to a failed call says."""

import errno
import termios

import pytest

from omcore.capture import failures
from omcore.host.linux.ptrace import SeizeError
from omcore.host.processor.allowed_processors import Unfit


@pytest.fixture(autouse=True)
def _nothing_reported(monkeypatch):
    monkeypatch.setattr(failures, "_reported", set())
    monkeypatch.setattr(failures, "unsent", [])


@pytest.mark.parametrize(
    ("error", "said"),
    [
        (
            failures.Refused("no", "Wait.", "log", busy=True),
            {"text": "no", "hint": "Wait.", "log": "log", "busy": True},
        ),
        (Unfit("no AVX", "Choose another."), {"text": "no AVX", "hint": "Choose another.", "unfit": True}),
        (OSError(errno.ENOSPC, "No space", "/images"), {"text": "No space /images", "transient": False}),
        (termios.error("hung up"), {"text": "terminal: hung up", "transient": False}),
        (SeizeError("thread 7 does not stop"), {"text": "thread 7 does not stop", "transient": True}),
    ],
)
def test_an_expected_error_is_a_refusal_and_no_bug(error, said):
    reply = failures.reply_to(error)
    assert {key: reply.get(key) for key in said} == said
    assert (reply["ok"], "bug" in reply, failures.unsent) == (False, False, [])


def test_a_bug_is_called_harmless_only_if_nothing_was_lost():
    error = KeyError("x")
    assert failures.reply_to(error)["text"] == "omview has a bug (KeyError: 'x'); the job is unharmed"
    error.add_note("its timers may not be as before")
    assert failures.reply_to(error)["text"] == "omview has a bug (KeyError: 'x'); its timers may not be as before"


def test_a_bug_that_a_loop_meets_is_logged_once():
    for number in range(3):
        try:
            raise KeyError(number)
        except KeyError as error:
            failures.report(error)
    assert [text.splitlines()[-1] for text in failures.unsent] == ["KeyError: 0"]
