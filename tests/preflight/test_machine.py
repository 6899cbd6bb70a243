"""Whether a program of one machine can go on at another, as far as the machines decide that."""

from __future__ import annotations

from pathlib import Path

import pytest

from omcore.host.criu import Criu, find_criu
from omcore.preflight import compatibility as machines
from omcore.preflight.compatibility import NO_ANSWER, compare, cpu_checks, criu_says, this_machine
from omcore.types import Check, Machine, Verdict, replace, verdict

CRIU = find_criu()
KINDS = ((False, False), (False, True), (True, False))
BIRCH = Machine("x86_64", "6.18.1-1", "Debian GNU/Linux 12", "glibc 2.36", (4, 2, 1), "EPYC", ("avx", "avx2", "sse2"))


def codes(source: Machine, dest: Machine) -> list[str]:
    return [check.code for check in compare(source, dest)]


def test_a_machine_suits_itself() -> None:
    assert codes(BIRCH, BIRCH) == []


def test_a_cpu_may_have_more_instructions_but_not_fewer() -> None:
    bigger = replace(BIRCH, features=(*BIRCH.features, "avx512f"))
    assert codes(BIRCH, bigger) == []
    (check,) = compare(bigger, BIRCH)
    assert (check.code, check.fatal) == ("cpu", True)
    assert "avx512f" in check.text


def test_criu_may_be_newer_but_not_older() -> None:
    newer = replace(BIRCH, criu=(4, 3))
    assert codes(BIRCH, newer) == ["criu_one_way"]
    assert verdict(compare(BIRCH, newer)) is Verdict.YES
    assert codes(newer, BIRCH) == ["criu_old"]
    assert codes(BIRCH, replace(BIRCH, criu=())) == ["criu_missing"]
    assert codes(replace(BIRCH, criu=(4, 0)), replace(BIRCH, criu=(4, 1)))[0] == "criu_old"


def test_an_older_kernel_and_another_system_are_worth_a_note() -> None:
    old = replace(BIRCH, kernel="6.9.2-generic", libc="glibc 2.41")
    checks = compare(BIRCH, old)
    assert [check.code for check in checks] == ["kernel_older", "system"]
    assert verdict(checks) is Verdict.YES
    assert codes(old, BIRCH) == ["system"]
    assert codes(BIRCH, replace(BIRCH, kernel="strange")) == []


def test_memory_in_other_pages_and_clocks_that_would_jump_refuse_a_move() -> None:
    small, large = replace(BIRCH, page_bytes=4096), replace(BIRCH, page_bytes=16384)
    assert codes(small, small) == codes(BIRCH, small) == codes(small, BIRCH) == []  # an old image does not tell
    for source, dest in ((small, large), (large, small)):
        (check,) = compare(source, dest)
        assert (check.code, check.fatal) == ("page_size", True)
    (check,) = compare(small, replace(small, keeps_clocks=False))
    assert (check.code, check.fatal) == ("no_clocks", True)
    assert this_machine(None).page_bytes in (4096, 16384, 65536)


def test_names_of_peers_are_cleaned() -> None:
    evil = replace(BIRCH, features=("\x1b[31m",), distro="\x07", libc="\u202e", kernel="9.9\n", arch="\x1b")
    assert all(check.text.isprintable() for check in compare(evil, BIRCH))


def test_loss_is_between_yes_and_no() -> None:
    note, loss, bad = (Check(False, fatal, "x", "", loss=lost) for fatal, lost in KINDS)
    assert verdict((note,)) is Verdict.YES
    assert verdict((note, loss)) is Verdict.LOSS
    assert verdict((loss, bad)) is Verdict.NO


def test_this_machine_knows_itself() -> None:
    mine = this_machine(CRIU)
    assert mine.arch
    assert mine.kernel
    assert mine.features
    assert codes(mine, mine) == ([] if CRIU else ["criu_missing"])


@pytest.mark.criu
@pytest.mark.skipif(CRIU is None, reason="no CRIU")
def test_criu_is_asked_about_a_cpu(monkeypatch: pytest.MonkeyPatch) -> None:
    mine = this_machine(CRIU)
    assert mine.cpuinfo
    assert criu_says(CRIU, mine.cpuinfo) == ""
    assert criu_says(CRIU, b"no image")
    assert criu_says(CRIU, b"x" * 5000)
    # A CPU with another maker: what CRIU has against it is told, and told again without another run.
    with_other = mine.cpuinfo.replace(b"\x08\x02\x10", b"\x08\x01\x10", 1)
    if with_other != mine.cpuinfo:
        criu_says(CRIU, with_other)
    monkeypatch.setattr(machines, "_run", lambda *words: pytest.fail("asked twice"))
    assert criu_says(CRIU, b"no image")


def test_a_criu_that_does_not_run_gives_no_answer(tmp_path: Path) -> None:
    assert criu_says(Criu((str(tmp_path / "none"),), (4, 2)), b"any") == NO_ANSWER
    assert criu_says(Criu(("false",), (4, 2)), b"any") == NO_ANSWER
    assert criu_says(None, b"any") == ""


def test_who_waits_too_long_for_criu_gets_no_answer(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(machines, "_PATIENCE_S", 0.01)
    monkeypatch.setattr(machines, "_run", lambda *words: pytest.fail("two at a time"))
    with machines._one_at_a_time:
        assert criu_says(Criu(("criu",), (4, 2)), b"somebody's") == NO_ANSWER


def test_without_an_answer_only_the_same_processor_will_do() -> None:
    source = replace(BIRCH, cpuinfo=b"described")
    for other in (replace(BIRCH, cpu="Xeon"), replace(BIRCH, features=(*BIRCH.features, "avx512f"))):
        assert not list(cpu_checks(source, other, ""))
        for checks in (cpu_checks(source, other, NO_ANSWER), cpu_checks(BIRCH, other, "")):
            assert [(check.code, check.fatal) for check in checks] == [("cpu", True)]
    assert not list(cpu_checks(source, BIRCH, NO_ANSWER))
    assert not list(cpu_checks(BIRCH, BIRCH, ""))
