"""The contents of docs/reference/behaviour/, as a page."""

from __future__ import annotations

import re

from omview.cli.help_pages import RULES, anchor, pages

INTRODUCTION = """These pages have the rules and special cases that the [guide](../index.md) leaves out. They are meant
for looking things up: `omview help behaviour timers` shows one section, and at a terminal the common refusals name the
section that applies."""
SUBJECTS = {
    "Starting programs": "job-rules queue-rules",
    "Moving them": "move-rules losses large-jobs copy-ahead adoption processors",
    "What a job uses": "file-rules returns nfs connections",
    "Using all nodes": "balancing parts workers shared-memory",
    "Interruptions": "saved-jobs checkpoints shutdowns failures",
}


def page(made: str) -> str:
    """Return the page, which says `made` about its origin."""
    texts = pages(RULES)
    if unlisted := set(texts).difference(*(names.split() for names in SUBJECTS.values())):
        raise SystemExit(f"Add {', '.join(sorted(unlisted))} to a subject in tools/docs/behaviour.py.")
    text = f"# Exact behaviour\n\n{INTRODUCTION}\n\n{made}\n"
    for subject, names in SUBJECTS.items():
        text += f"\n## {subject}\n\n" + "".join(_entry(name, texts[name]) for name in names.split())
    return text


def _entry(name: str, text: str) -> str:
    title, *sections = re.findall(r"^#+ (.*)", text, re.MULTILINE)
    entry = f"- [{title}](behaviour/{name}.md)\n"
    return entry + "".join(f"  - [{section}](behaviour/{name}.md#{anchor(section)})\n" for section in sections)
