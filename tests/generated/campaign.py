"""Runs many cases in one lab, reports each kind of finding once, and sums up."""

import time
from collections import Counter

from tests.generated import judge
from tests.generated.judge import general
from tests.generated.left_out import may_be_refused
from tests.generated.resumes import judge as resume_judge
from tests.generated.resumes.steps import is_case as is_resume_case
from tests.generated.steps import show

LEAST_SHARE = 0.8
"""Of the moves, so many must not be refused: refusing everything would pass every comparison."""
LEAST_RESUMED = 0.9
"""The same for the cases in which nothing changes between an image and its resume."""
HEADINGS = {
    "mismatch": "Mismatches",
    "unstable": "Cases whose plain runs fail or differ (faults of the generator)",
    "documented": "Cases that were compared only up to a difference that the manual names",
    "asked": "Not resumed although nothing had changed (no harm, but a fault)",
    "compared": "Rolled back by the comparison before the commit (no harm, but a fault)",
    "failed": "Not refused, and then rolled back for another reason (no harm, but a fault)",
}


def judge_of(steps):
    return resume_judge if is_resume_case(steps) else judge


class Campaign:
    def __init__(self, hosts, patience_s, shrink_s):
        self.hosts, self.patience_s, self.shrink_s = hosts, patience_s, shrink_s
        self.cases = self.operations = 0
        self.events, self.refusals = Counter(), Counter()
        self._moves = Counter()  # the outcomes that count for `share`
        self.unchanged = []  # for each such case, whether it resumed without a question
        self.seeds = {}  # (kind, sign): the cases that showed it
        self._began = time.monotonic()

    def run(self, label, steps):
        findings, events = judge_of(steps).examine(self.hosts, steps, self.patience_s)
        self.cases += 1
        self.operations += len(steps)
        self.events.update((event.kind, event.outcome) for event in events)
        if is_resume_case(steps):
            if resume_judge.is_unchanged(steps) and events:
                self.unchanged.append(all(one.outcome == "done" for one in events))
        elif not may_be_refused(steps):
            self._moves.update(one.outcome for one in events if not one.kind.startswith(("checkpoint", "restart")))
        self.refusals.update(general(event.reason) for event in events if event.outcome == "refused")
        new = {one[:2]: one for one in reversed(findings) if one[:2] not in self.seeds and one.text}
        for key in {one[:2] for one in findings}:
            self.seeds.setdefault(key, []).append(label)
        if new:
            self._report(label, steps, list(new.values())[::-1])

    def _report(self, label, steps, findings):
        print(f"\n{findings[0].kind.upper()} in case {label}: {', '.join(one.sign for one in findings)}", flush=True)
        if self.shrink_s:
            shrink = judge_of(steps).shrink
            steps, findings[0], repeated = shrink(self.hosts, steps, findings[0], self.patience_s, self.shrink_s)
            if not repeated:
                print("  no shorter case showed it; it may depend on timing")
        for one in findings:
            print(f"  {one.text}")
        print(f"  --replay '{show(steps)}'", flush=True)

    def share(self):
        """The share of moves, of jobs and parts, that were neither refused nor failed by themselves."""
        return self._moves["done"] / self._moves.total() if self._moves else 1.0

    def resumed_share(self):
        return sum(self.unchanged) / len(self.unchanged) if self.unchanged else 1.0

    def passed(self):
        harmed = any(kind in ("mismatch", "unstable") for kind, _ in self.seeds)
        return not harmed and (self.share() >= LEAST_SHARE or self.cases < 10) and self.resumed_share() >= LEAST_RESUMED

    def summary(self):
        lines = [f"{self.cases} cases with {self.operations} steps in {time.monotonic() - self._began:.0f} s"]
        lines.append(f"  {'':22}{'done':>8}{'refused':>8}{'failed':>8}")
        for kind in sorted({kind for kind, _ in self.events}):
            counts = (self.events[kind, outcome] for outcome in ("done", "refused", "failed"))
            lines.append(f"  {kind:22}" + "".join(f"{count:8}" for count in counts))
        if self._moves:
            lines.append(f"{self.share():.0%} of the moves were carried out; at least {LEAST_SHARE:.0%} must be")
        if self.unchanged:
            lines.append(
                f"{self.resumed_share():.0%} of the {len(self.unchanged)} cases with no change resumed without a "
                f"question; at least {LEAST_RESUMED:.0%} must"
            )
        lines.append(f"Refusals: {self.refusals.total()}")
        lines += [f"  {count:5}  {reason}" for reason, count in self.refusals.most_common()]
        for kind, heading in HEADINGS.items():
            found = {sign: seeds for (its, sign), seeds in self.seeds.items() if its == kind}
            lines.append(f"{heading}: {len({seed for seeds in found.values() for seed in seeds})}")
            lines += [f"  {len(seeds):5}  {sign} (cases {' '.join(seeds[:5])})" for sign, seeds in found.items()]
        return "\n".join(lines)
