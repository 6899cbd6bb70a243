"""What another node says cannot pass for a command of ours."""

from __future__ import annotations

import shlex

from omcore.protocol import messages
from omcore.runtime.peer_text import marked
from omcore.types import Check, replace
from tests.support import demo


def test_a_hint_within_an_answer_says_who_speaks() -> None:
    checks = (Check(False, True, "file", "it is missing", "cp it"), Check(True, False, "cpu", "fine"))
    told = marked(messages.NeedsChecked(checks, 0), "birch")
    assert [check.hint for check in told.checks] == ["birch says: cp it", ""]


def test_names_of_another_nodes_jobs_are_plain_words() -> None:
    jobs = tuple(replace(demo.view().jobs[0], name=name) for name in ("g++/12", "nap; true #"))
    honest, other = (job.name for job in marked(messages.Jobs(jobs, ()), "birch").homes)
    assert (honest, other) == ("g++/12", shlex.quote(other))
