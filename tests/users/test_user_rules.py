"""Whose word counts for what: rulings on the kernel's answers, and on users of other nodes."""

from __future__ import annotations

import errno

import pytest

from omcore.errors import Refused, UsageError
from omcore.types import Actor, replace
from omcore.users.rules import QUESTIONS, AccessKind, Known, ProcessAction, listed, owns, ruling, why_not_actor

ANA = Actor(1001, "ana")
HERE = Known(uid=1001, name="ana", login_shell="/bin/sh", shells=frozenset({"/bin/sh", "/bin/bash"}))


def why(actor: Actor, known: Known = HERE, listed: bool = True) -> str:
    refusal = why_not_actor(actor, known, "birch", "ash", listed)
    return refusal.text if refusal else ""


def test_moving_needs_more_than_signalling() -> None:
    assert {action for action, question in QUESTIONS.items() if question is AccessKind.READ} == {
        ProcessAction.MIGRATE,
        ProcessAction.ADOPT,
        ProcessAction.EXAMINE,
    }


@pytest.mark.parametrize("action", ProcessAction)
def test_what_the_kernel_says_is_the_ruling(action: ProcessAction) -> None:
    assert ruling(action, 7, 0) is None
    assert isinstance(ruling(action, 7, errno.ESRCH), UsageError)
    for number in (errno.EPERM, errno.EACCES, errno.EIO):
        refusal = ruling(action, 7, number)
        assert isinstance(refusal, Refused)
        assert action.value in refusal.text


def test_a_user_that_is_the_same_here_counts() -> None:
    assert why(ANA) == ""


def test_a_user_from_a_directory_may_have_a_large_number() -> None:
    assert why(Actor(1_201_104, "ana"), replace(HERE, uid=1_201_104)) == ""
    for uid in (61_184, 65_534):
        assert "is a system user" in why(Actor(uid, "ana"), replace(HERE, uid=uid))


def test_every_other_one_is_refused_with_its_reason() -> None:
    """Attack case 18."""
    assert why(ANA, listed=False) == "birch does not act for users of ash: it is not among its homes."
    assert why(Actor(0, "root"), Known(0, "root")) == "birch does not act for root of ash."
    www = Known(33, "www-data", "/bin/sh", HERE.shells)
    assert why(Actor(33, "www-data"), www) == "www-data is a system user: birch does not act for it."
    closed = replace(HERE, login_shell="/usr/sbin/nologin")
    assert why(ANA, closed) == "ana may not log in to birch."
    assert why(ANA, Known(None, None)) == "birch has no user ana with the number 1001."
    assert why(ANA, Known(1005, None)) == "ana is 1005 on birch, 1001 on ash."
    assert why(ANA, Known(None, "bob")) == "The number 1001 is bob on birch, ana on ash."
    assert why(ANA, Known(1005, "bob")) == "ana is 1005 on birch, 1001 on ash."
    assert why(Actor(1001), Known(None, "ana")) == "ash has no name for the number 1001, which is ana on birch."


def test_a_name_from_elsewhere_is_shown_and_not_obeyed() -> None:
    refusal = why_not_actor(Actor(1001, "a\x1b[2J;rm"), Known(None, None), "birch", "ash", True)
    assert refusal is not None
    assert "\x1b" not in refusal.text + refusal.hint
    assert refusal.hint.endswith("useradd -u 1001 'a\\x1b[2J;rm'")


def test_a_job_is_its_owners_and_roots() -> None:
    assert owns(ANA, 1001)
    assert owns(Actor(0), 1001)
    assert not owns(ANA, 1002)
    assert not owns(ANA, 0)


def test_a_list_of_nodes_names_them_by_number_or_key_and_not_by_name() -> None:
    key = "ab" * 32
    assert listed(("*",), key, 3)
    assert listed(("3",), key, 3)
    assert listed((key[:16].upper(),), key, 3)
    assert not listed((key[:15], "ash", ""), key, 3)
    assert not listed((), key, 3)


def test_the_hint_for_a_user_without_a_name_has_a_placeholder() -> None:
    refusal = why_not_actor(Actor(1001), Known(None, None), "birch", "ash", True)
    assert refusal is not None
    assert refusal.hint.endswith("useradd -u 1001 NAME")
