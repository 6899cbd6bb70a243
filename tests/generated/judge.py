"""Compares a job with the plain run of its case, and shrinks a case that shows a fault."""

import json
import re
import time
from collections import namedtuple

from tests.generated.left_out import comparable, documented, object_came_after_the_check
from tests.generated.run import Job, Plain
from tests.generated.steps import is_operation

Finding = namedtuple("Finding", "kind sign text")
"""`sign` is the same for findings that look alike.  Kinds:

mismatch   the job differed from the plain run
compared   the comparison before the commit rolled a move back
failed     a move that was not refused was rolled back for another reason
documented the job differed as the manual says; what follows in that case is not compared
asked      a resume was refused although nothing had changed
unstable   plain runs differ from each other, or fail: a fault of the generator
"""
IDLE = re.compile(r'"(E[A-Z]+|nobody|stopped|ended|empty|exists)"|\{.*')
"""Answers of operations that most likely changed nothing."""
COMPARED = re.compile("would not be the same")
"""The words of `CopyDiffers`, whose class does not reach a client through a rollback."""


def examine(hosts, steps, patience_s):
    """Run a case both ways; returns the findings, and the events of the job."""
    plain = Plain(hosts, steps, patience_s).run()
    if plain.stuck:
        return [Finding("unstable", general(plain.stuck), f"{plain.stuck}\n{plain.errors}")], []
    job = Job(hosts, steps, patience_s).run()
    found = differences(plain, job)
    if found and (again := differences(plain, Plain(hosts, steps, patience_s).run())):
        return [one._replace(kind="unstable") for one in again], job.events
    for event in job.events:
        if event.outcome == "failed" and not object_came_after_the_check(event.reason, steps):
            kind = "compared" if COMPARED.search(event.reason) else "failed"
            found.append(Finding(kind, general(event.reason), f"{event.kind}: {event.reason}"))
    return found, job.events


def general(reason):
    """A reason without the names and numbers of one run."""
    reason = re.sub(r"(?<![\w/])/(?!dev/|proc/)[^\s,:;)]+", "PATH", reason)
    return re.sub(r"0x[0-9a-f]+|\b[0-9a-f]{8,}\b|\d+", "N", reason)[:200]


def differences(plain, other):
    """What differs at the first step where anything does; later differences may only follow from that."""
    for number, (expected, *_) in sorted(plain.answers.items()):
        step = plain.steps[number]
        for answer in other.answers.get(number, ()):
            if answer == expected:
                continue
            found = _unequal(step[1], " ".join(step), _read(expected), _read(answer), plain.steps)
            if step[1] != "look" or any(one.kind != "documented" for one in found):  # a look changes nothing
                return found
    if other.stuck:
        waiting = next((plain.steps[number] for number in plain.answers if number not in other.answers), ())
        text = f"{other.stuck}; first step without an answer: {' '.join(waiting) or 'none'}\n{other.errors[-1500:]}"
        return [Finding("mismatch", general(other.stuck), text.strip())]
    return [] if other.lost else _unequal("at the end", "at the end", plain.ending, other.ending, plain.steps)


def _read(answer):
    try:
        return json.loads(answer)
    except ValueError:
        return answer


def _unequal(name, where, expected, got, steps):
    def finding(sign, text, one, other):
        if row := documented(sign.split()[-1], one, other, steps):
            return Finding("documented", row, "")
        return Finding("mismatch", sign, f"{text}: plain {str(one)[:300]}, job {str(other)[:300]}")

    if not (isinstance(expected, dict) and isinstance(got, dict)):
        return [finding(name, where, expected, got)]
    found = {}
    for key in expected | got:
        if expected.get(key) != got.get(key):
            words = key.split()
            one = finding(f"{words[0]} {words[-1]}", f"{where}: {key}", expected.get(key), got.get(key))
            found.setdefault(one.sign, one)
    for whole in ("file kind", "fd kind", "page rights"):  # all else about a missing thing differs too
        if whole in found:
            return [found[whole]]
    return list(found.values())


def shrink(hosts, steps, finding, patience_s, seconds):
    """Take steps out while the finding stays; returns the steps, their finding, and whether it came a second time."""
    deadline, tried, repeated = time.monotonic() + seconds, set(), False

    def holds(candidate):
        nonlocal steps, finding, repeated
        candidate = comparable(candidate)
        if len(candidate) >= len(steps) or tuple(candidate) in tried or time.monotonic() > deadline:
            return False
        tried.add(tuple(candidate))
        same = [one for one in examine(hosts, candidate, patience_s)[0] if one[:2] == finding[:2]]
        if same:
            steps, finding, repeated = candidate, same[0], True
        return bool(same)

    ends = [
        at + 1 for at, step in enumerate(steps) if not is_operation(step) and step[0] not in ("start", "checkpoint")
    ]
    any(holds(steps[:end]) for end in ends)  # the ending looks at everything
    answers = Plain(hosts, steps, patience_s).run().answers
    holds([step for at, step in enumerate(steps) if not IDLE.fullmatch(answers.get(at, [""])[0])])
    for at in reversed(range(len(steps))):  # events first: they are what takes time
        if at < len(steps) and not is_operation(steps[at]):
            holds(steps[:at] + steps[at + 1 :])
    size = len(steps)
    while size > 1:
        size = (size + 1) // 2
        end = len(steps)
        while end > 0:
            start = max(0, end - size)
            holds(steps[:start] + [one for one in steps[start:end] if size > 1 and not is_operation(one)] + steps[end:])
            end = min(start, len(steps))
    return steps, finding, repeated
