"""The manual answers questions without a network, and its links and commands lead somewhere."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import click
import pytest

from omview.cli.help import pages, search
from omview.cli.root import root

PAGES = pages()
README = (Path(__file__).parents[3] / "README.md").read_text("utf-8").replace("](docs/", "](")


@pytest.mark.parametrize(
    ("question", "answer"),
    [
        ("how do I keep a job off two nodes", "not birch,cedar"),
        ("what happens if the home dies", "resolve JOB takeover"),
        ("which port must the firewall let in", "4632 to 4664"),
        ("how do I update ten nodes", "add --list"),
        ("why was my job moved last night", "omview why JOB"),
        ("how do I remove it all", "pipx uninstall"),
    ],
)
def test_the_first_section_found_has_the_answer(question: str, answer: str) -> None:
    assert answer in search(PAGES, question)[0][1]


@pytest.mark.parametrize(
    ("words", "status", "said"),
    [("", 0, "# The manual"), ("files", 0, "# Files on"), ("key rotate", 0, "--node"), ("xyzzy", 1, "says nothing")],
)
def test_help_shows_a_page_or_a_command(words: str, status: int, said: str) -> None:
    done = subprocess.run([sys.executable, "-m", "omview", "help", *words.split()], capture_output=True, text=True)
    assert (done.returncode, said in done.stdout + done.stderr) == (status, True)


def test_every_page_is_in_the_index() -> None:
    assert set(PAGES) - set(re.findall(r"\(([\w-]+)\.md\)", PAGES["guide"])) == {"guide"}


def test_every_link_leads_to_a_page_and_a_heading() -> None:
    known = {**PAGES, "README": README, "CHANGELOG": ""}
    broken = []
    for name, text in known.items():
        for page, anchor in re.findall(r"\]\((?:([\w-]+)\.md)?(?:#([\w-]+))?\)", text):
            headings = re.findall(r"^#+ (.*)", known.get(page or name, ""), re.MULTILINE)
            anchors = {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}
            if (page or name) not in known or anchor not in {"", *anchors}:
                broken.append(f"{name}: {page}#{anchor}")
    assert broken == []


def test_every_quoted_command_and_option_exists() -> None:
    unknown = []
    for name, text in {**PAGES, "README": README}.items():
        examples = "\n".join(text.split("`")[1::2]) if name != "commands" else ""
        for line in re.findall(r"^omview ([a-z].*?)(?: -- | #| [|&]|;|$)", examples, re.MULTILINE):
            command: click.Command | None = root
            for word in line.split():
                if isinstance(command, click.Group) and word[0].islower():
                    command = command.get_command(click.Context(command), word.partition("|")[0])
            options = (
                {one for param in command.params for one in param.opts + param.secondary_opts} if command else set()
            )
            if command is None or set(re.findall(r"--[a-z-]+", line)) - options - {"--help"}:
                unknown.append(f"{name}: {line}")
    assert unknown == []
