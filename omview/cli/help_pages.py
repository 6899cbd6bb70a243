"""The manual's Markdown: finds a page or section by name, and searches the text."""

from __future__ import annotations

import math
import re

from omcore.common.paths import manual

SHOWN = 3  # sections that a search finds
WEIGHTS = {"guide": 2.0, "reference": 1.0}
"""The folders that are searched, and how much a match in each counts."""
RULES = "reference/behaviour"
"""The folder in whose pages "behaviour ANCHOR" is looked up."""
_FILLERS = frozenset("a an and are can do does how i if in is it must my of the to was what when which".split())


def pages(folder: str = "") -> dict[str, str]:
    """Return the Markdown of all pages, or of those in one folder, by name."""
    return {path.stem: path.read_text("utf-8") for path in sorted((manual() / folder).rglob("*.md"))}


def anchor(heading: str) -> str:
    """Return the name by which a link refers to a heading."""
    return re.sub(r"[^\w -]", "", heading.lower()).strip().replace(" ", "-")


def topic(name: str) -> str:
    """Return what "PAGE" or "PAGE ANCHOR" names, with its subsections; "" if there is no such thing."""
    page, _, wanted = name.partition(" ")
    text = pages().get(page, "")
    if not wanted:
        return text
    if page != "behaviour":
        return _section(text, wanted)
    rules = pages(RULES).values()
    titled = [text for text in rules if anchor(text.partition("\n")[0]) == anchor(wanted)]
    return next(filter(None, (*titled, *(_section(text, wanted) for text in rules))), "")


def _section(text: str, wanted: str) -> str:
    for heading in re.finditer(r"^(##+) (.*)", text, re.MULTILINE):
        if anchor(heading[2]) == anchor(wanted):
            return re.split(rf"\n#{{2,{len(heading[1])}}} ", text[heading.start() :])[0]
    return ""


def search(asked: str) -> list[tuple[str, str]]:
    """Return the best matches as (page, section text).  The guide, rare words and headings count most."""
    sections = [
        (weight, page, section)
        for folder, weight in WEIGHTS.items()
        for page, text in pages(folder).items()
        if page != "behaviour"  # a list of headings answers nothing
        for section in re.split(r"\n(?=##+ )", text)
    ]
    stems = [(_stems(text.partition("\n")[0]), _stems(text)) for _, _, text in sections]
    scores = [0.0] * len(sections)
    for word in _stems(asked):
        having = [at for at, (_, body) in enumerate(stems) if word in body]
        for at in having:
            heading, body = stems[at]
            rarity = math.log(len(sections) / len(having))
            scores[at] += sections[at][0] * rarity * (3 * (word in heading) + 100 / (100 + len(body)))
    best = sorted(range(len(sections)), key=lambda at: -scores[at])[:SHOWN]
    return [sections[at][1:] for at in best if scores[at] > max(scores) / 3]


def _stems(text: str) -> set[str]:
    return {re.sub(r"(?<=...)(ing|ed|es|e|s)$", "", word) for word in set(re.findall(r"\w+", text.lower())) - _FILLERS}
