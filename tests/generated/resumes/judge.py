"""Decides whether a resumed job gave the right result or stopped for the right reason, and shrinks a case."""

import time

from tests.generated.judge import Finding, general
from tests.generated.resumes.job import Job
from tests.generated.resumes.plain import Plain
from tests.generated.resumes.steps import (
    INPUTS,
    LOCKS,
    OF_FILES,
    WRITTEN_OPEN,
    changes_of,
    habit_of,
    is_case,
    subjects_of,
)


def examine(hosts, steps, patience_s):
    """Run a case both ways; returns the findings, and the events of the job."""
    job = Job(hosts, steps, patience_s).run()
    events = [one._replace(reason=one.reason.partition("\n")[0]) for one in job.events]
    if job.stuck:
        return [Finding("mismatch", general(job.stuck.partition("\n")[0]), job.stuck)], events
    if job.refusal:
        return judge_refusal(*job.refusal, job.stem), events
    plain = undone = Plain(hosts, steps, patience_s).run()
    if plain.results != job.results and _without_what_is_put_back(steps) != steps:
        undone = Plain(hosts, _without_what_is_put_back(steps), patience_s).run()
    if stuck := plain.stuck or undone.stuck:
        return [Finding("unstable", general(stuck), stuck)], events
    return list(_differences(plain, undone, job)), events


def _differences(plain, undone, job):
    for subject, expected in plain.results.items():
        got, as_before = job.results[subject], undone.results[subject]
        if got == expected or (as_before != expected and all(got.get(key) == as_before[key] for key in as_before)):
            continue
        key = next(key for key in expected | got if expected.get(key) != got.get(key))
        sign = f"{subject.replace('/sub', '')} {'answers' if key == 'answers' else 'files'}"
        yield Finding("mismatch", sign, f"{subject}, {key}: plain {expected.get(key)!r}, job {got.get(key)!r}")
    if job.has_all_output and job.output != plain.output:
        yield Finding("mismatch", "output", f"output: plain {plain.output!r}, job {job.output!r}")


def _without_what_is_put_back(steps):
    """The case without the changes that omview may undo: then all is as it was, which is right too."""

    def is_put_back(step, how, _, subject):
        rolled_back = step[0] == "crash" and habit_of(subject) in (*WRITTEN_OPEN, *LOCKS)
        return how in (OF_FILES if rolled_back else ("delete", "rename"))

    return [tuple(word for word in step if not is_put_back(step, *word.partition(":"))) for step in steps]


def _real_changes(step):
    """The job's own work is no change, since that is what checkpoints are for."""
    return [(how, one) for how, one in changes_of(step) if how != "use"]


def is_unchanged(steps):
    return not any(map(_real_changes, steps))


def _may_stop(how, subject):
    return how not in ("logout", "empty") and not (how == "grow" and habit_of(subject) in INPUTS)


def judge_refusal(step, said, path_of):
    """A refusal must name something that has changed in this step.  If nothing has, it must still name a file."""
    changes = _real_changes(step)
    if any(path_of(one) in said for how, one in changes if _may_stop(how, one)):
        return []
    needless = not changes and any(path_of(place) in said for place in ("work", "tmp"))
    sign = f"refused after {' '.join([step[0], *sorted({how for how, _ in changes})])}"
    return [Finding("asked" if needless else "mismatch", sign, f"{' '.join(step)}: {said}")]


def shrink(hosts, steps, finding, patience_s, seconds):
    """Take things out while the finding stays; returns the steps, their finding, and whether it came a second time."""
    deadline, tried, repeated = time.monotonic() + seconds, [], False
    while time.monotonic() < deadline:
        if not (candidate := next((one for one in _shorter(steps) if is_case(one) and one not in tried), None)):
            break
        tried.append(candidate)
        if same := [one for one in examine(hosts, candidate, patience_s)[0] if one[:2] == finding[:2]]:
            steps, finding, repeated = candidate, same[0], True
    return steps, finding, repeated


def _shorter(steps):
    subjects = subjects_of(steps)
    for kept in subjects if subjects[1:] else ():
        others = {*subjects} - {kept}
        left = (tuple(word for word in step if word.rpartition(":")[2] not in others) for step in steps)
        yield [step for step in left if step[1:]]
    for at in reversed(range(len(steps))):
        yield steps[:at] + steps[at + 1 :]
    for at, step in enumerate(steps):
        for word in range(1, len(step)):
            yield [*steps[:at], step[:word] + step[word + 1 :], *steps[at + 1 :]]
