"""Which lists have lines that append to one file."""

import pytest

from omcore.language.appends import CommonAppends
from omcore.language.templates import Template


def found(*lines):
    appends = CommonAppends("/data", ("HOME=/home/ana", "OUT=/data/out"))
    for line in lines:
        appends.add([line])
    return appends.found


@pytest.mark.parametrize(
    "lines",
    [
        ("a >>out", "b 2>> ./out"),
        ("a &>>'out'", 'b >>"$OUT"'),
        ("cd one && a >>../out", "(cd two; b); c >>${PWD}/out"),
        ("a | tee -a out", "f=out; b >>$f"),
        ("a >>~/../../data/out", "timeout 9 bash -ec 'b >>out'"),
        tuple(Template(("sh", "-c", 'a "$1" >>out', "sh")).filled(value, 1) for value in ("a b", "it's")),
        ("echo $((1 + 2)) >>out", "for n in 1 2; do echo $(date) $n; done >>out # last"),
    ],
)
def test_one_file_is_found_however_it_is_written(lines):
    assert found(*lines) == "/data/out"


@pytest.mark.parametrize(
    "lines",
    [
        ("a >>out; b >>out", "c >other"),
        ("cd one && a >>log", "cd two && a >>log"),
        ("a >>log$OMVIEW_TASK >>/dev/null >>/tmp/$$",) * 2,
        ("echo 'a >>out' # >>out", "a | tee out") * 2,
        ("n=1; a >>log$n", "n=2; a >>log$n"),
        tuple(Template(("sh", "-c", 'a >>"$1.log"', "sh")).filled(value, 1) for value in "ab"),
    ],
)
def test_files_of_their_own_are_not_common(lines):
    assert found(*lines) == ""


def test_a_name_that_cannot_be_expanded_counts_as_one_file():
    assert found(*["a >>$(date +%F).csv"] * 2) == "/data/$(date +%F).csv"


def test_a_file_in_memory_goes_before_others():
    assert found("a >>out", "a >>out", "a >>/dev/shm/x", "a >>/dev/shm/x", "a >>out") == "/dev/shm/x"
