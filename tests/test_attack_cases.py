"""Every attack case has a test that names it.

With the words `attack case N`.  `python -m tests.test_attack_cases` prints which is where.
"""

from __future__ import annotations

import re
from pathlib import Path

from tools.checks.guards import ATTACK_CASES

TESTS = Path(__file__).parent


def places() -> dict[int, list[str]]:
    """For each case the tests that name it, as "file:line"."""
    found: dict[int, list[str]] = {}
    for path in sorted(TESTS.rglob("*.py")):
        for number, line in enumerate(path.read_text().splitlines(), 1):
            for case in re.findall(r"[Aa]ttack cases? ((?:\d+(?:, | and )?)+)", line):
                for word in re.findall(r"\d+", case):
                    found.setdefault(int(word), []).append(f"{path.relative_to(TESTS)}:{number}")
    return found


def test_every_case_is_tried() -> None:
    found = places()
    assert [case for case in ATTACK_CASES if case not in found] == []


def test_the_security_page_names_tests_that_exist() -> None:
    named = set(re.findall(r"`(test_\w+)`", (TESTS.parent / "docs/design/security.md").read_text()))
    there = {name for path in TESTS.rglob("test_*.py") for name in re.findall(r"def (test_\w+)", path.read_text())}
    assert named
    assert named <= there


if __name__ == "__main__":
    for case, where in sorted(places().items()):
        print(f"{case:3}  {', '.join(where)}")
