"""Short names for the tests that rows cite."""

from __future__ import annotations

HELD = "tests/io/test_table.py::test_what_the_table_lets_move_is_there_after_moves"
"""Moves one program that holds the things of all rows that name it."""
WORDS_ONLY = "tests/core/test_table.py::test_each_row_gives_the_answer_of_its_fate"
"""For refusals of what a test cannot make: it shows the answer, not that the thing is recognised."""


def kind(name: str, user: bool = False) -> str:
    """A small program that moves between two engines, or is refused."""
    return f"tests/kinds/test_kinds.py::test_as_{'an_ordinary_user' if user else 'root'}[{name}]"


def scene(name: str) -> str:
    """A program that is moved, rolled back and moved again."""
    return f"tests/io/test_carried.py::test_it_has_all_again[{name}]"


def refusal(name: str) -> str:
    """A real process that is refused for this."""
    return f"tests/io/test_refused.py::test_what_cannot_be_saved_is_told_beforehand[{name}]"


def loss(name: str) -> str:
    """A real job of which this loss is named."""
    return f"tests/io/test_losses.py::test_a_loss_is_named_from_the_moment_it_threatens[{name}]"


def io(file: str, name: str) -> str:
    """Any test of tests/io."""
    return f"tests/io/test_{file}.py::test_{name}"


def memory(name: str) -> str:
    """A program that checks its memory after a rollback and after moves."""
    return f"tests/io/test_memory.py::test_memory_is_exact[{name}]"


def state(name: str) -> str:
    """A program that compares the state of its processes and descriptors before and after moves."""
    return f"tests/io/test_process_state.py::test_it_is_the_same[{name}]"
