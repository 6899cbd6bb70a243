"""`omview best`, and what `omview run` refuses together."""

from __future__ import annotations

import json

import pytest

from omcore.types import Place
from tests.omview.cli.fake import FakeClient, Omview

PLACES = (Place(2, "birch", 0.1, 1.5, 2.0, 1.0, 3 << 30, 1.0), Place(1, "ash", 1.2, 0.0, 2.0, 1.0, 1 << 30, 1.7))


def test_names_best_first_for_a_script(client: FakeClient, omview: Omview) -> None:
    client.places = PLACES
    assert omview("best").out == "birch\n"
    assert omview("best", "-n", "3", "--mem", "1.5G").out == "birch\nash\n"
    assert client.told == [("best", 0, 1), ("best", 3 << 29, 3)]
    found = json.loads(omview("best", "-n", "2", "--json").out)
    assert " ".join(found[0]) == "name number load age_s cores speed mem_free_bytes pace"


def test_none_is_a_failure(client: FakeClient, omview: Omview) -> None:
    said = omview("best", "--mem", "2T")
    assert (said.code, said.out) == (1, "")
    assert said.err == "omview: no node accepts a job now and has that much memory\n"


@pytest.mark.parametrize("word", ["much", "-1", "0", "1.5.2G", "9999999T"])
def test_a_size_that_is_none_is_refused(client: FakeClient, omview: Omview, word: str) -> None:
    said = omview("best", f"--mem={word}")
    assert (said.code, client.told) == (2, [])
    assert "is not a size" in said.err


@pytest.mark.parametrize(
    ("words", "said"),
    [
        (("--each", "f", "true"), "f cannot be read"),
        (("--each", "f", "--port", "8080"), "--each cannot be used with --port"),
        (("-j", "2", "true"), "require --each"),
        (("--failed", "f", "true"), "require --each"),
        ((), "Missing argument"),
        (("--each", "f", "-j", "201"), "1<=x<=200"),
        (
            (
                "--each",
                "/nowhere/f",
            ),
            "cannot be read",
        ),
    ],
)
def test_run_says_what_does_not_go_together(omview: Omview, words: tuple[str, ...], said: str) -> None:
    told = omview("run", *words)
    assert told.code in (1, 2)
    assert said in told.err
