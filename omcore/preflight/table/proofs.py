"""Builds the IDs of the tests that the preflight table cites as evidence for what a move carries, loses or refuses."""

from __future__ import annotations

HELD = "tests/preflight/test_table.py::test_what_the_table_lets_move_is_there_after_moves"
"""The test that moves one program holding the resources of all rows that cite this test."""
WORDS_ONLY = "tests/preflight/test_table_rows.py::test_each_row_gives_the_answer_of_its_fate"
"""The test for resources that tests cannot create: it checks the refusal, but not the detection."""


def kind(name: str, user: bool = False) -> str:
    """Return the ID of a test in which a small program moves between two engines, or is refused."""
    return f"tests/kinds/test_kinds.py::test_as_{'an_ordinary_user' if user else 'root'}[{name}]"


def scene(name: str) -> str:
    """Return the ID of a test in which a program is moved, rolled back and moved again."""
    return f"tests/capture/test_carried.py::test_it_has_all_again[{name}]"


def refusal(name: str) -> str:
    """Return the ID of the test in which a real process is refused for this reason."""
    return f"tests/preflight/test_refused.py::test_what_cannot_be_saved_is_told_beforehand[{name}]"


def loss(name: str) -> str:
    """Return the ID of the test in which this loss is reported for a real job."""
    return f"tests/preflight/test_losses.py::test_a_loss_is_named_from_the_moment_it_threatens[{name}]"


def io(file: str, name: str, folder: str = "preflight") -> str:
    """Return the ID of any other test with real processes."""
    return f"tests/{folder}/test_{file}.py::test_{name}"


def memory(name: str) -> str:
    """Return the ID of a test in which a program checks its memory after a rollback and after moves."""
    return f"tests/capture/kinds/test_memory.py::test_memory_is_exact[{name}]"


def state(name: str) -> str:
    """Return the ID of a test that compares process and descriptor state before and after moves."""
    return f"tests/capture/kinds/test_process_state.py::test_it_is_the_same[{name}]"
