"""Promises of docs/security.md, tried with the commands that people type."""

from __future__ import annotations

import os

import pytest

from tests.io.podkit import CRIU
from tests.io.systemkit import in_own_world

pytestmark = [
    pytest.mark.criu,
    pytest.mark.skipif(CRIU is None, reason="no CRIU"),
    pytest.mark.skipif(os.geteuid() != 0, reason="a system engine is root's"),
]

SCENES = "tests.io.promisescenes"


def test_digits_mean_the_number_whatever_a_node_calls_itself() -> None:
    in_own_world(SCENES, "digits_mean_the_number")


def test_an_invitation_says_what_it_gives_and_is_taken_back() -> None:
    in_own_world(SCENES, "an_invitation_is_taken_back")
