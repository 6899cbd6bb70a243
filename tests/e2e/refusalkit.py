"""Checks a move that must be refused."""

from __future__ import annotations

import subprocess


def refused(answer: subprocess.CompletedProcess[str], *words: str, status: int = 1) -> None:
    """One sentence, a hint, exit 1, no traceback."""
    lines = answer.stderr.strip().splitlines()
    assert answer.returncode == status, answer
    assert lines[0].startswith("omview: ")
    assert len(lines) <= 2
    assert "Traceback" not in answer.stderr
    for word in words:
        assert word in answer.stderr, answer.stderr
