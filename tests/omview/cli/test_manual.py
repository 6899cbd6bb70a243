"""The manual answers questions without a network, and the commands in it exist."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import click
import pytest

from omview.cli.help_links import CODES
from omview.cli.help_pages import pages, search, topic
from omview.cli.root import root

PAGES = pages()
README = (Path(__file__).parents[3] / "README.md").read_text("utf-8")


@pytest.mark.parametrize(
    ("question", "answer"),
    [
        ("how do I keep a job off two nodes", "not birch,cedar"),
        ("what happens if the home dies", "resolve JOB takeover"),
        ("which port must the firewall let in", "4632 to 4664"),
        ("how do I update ten nodes", "add --list"),
        ("why was my job moved last night", "omview why JOB"),
        ("how do I remove it all", "pipx uninstall"),
        ("conda", "conda activate"),
        ("timeout", "timeout 1s"),
        ("why did my job not move", "omview can-move"),
        ("io_uring", "UV_USE_IO_URING"),
    ],
)
def test_the_first_section_found_has_the_answer(question: str, answer: str) -> None:
    assert answer in search(question)[0][1]


@pytest.mark.parametrize(
    ("words", "status", "said"),
    [("", 0, "# The manual"), ("files", 0, "# Files and"), ("key rotate", 0, "--node"), ("xyzzy", 1, "says nothing")],
)
def test_help_shows_a_page_or_a_command(words: str, status: int, said: str) -> None:
    done = subprocess.run([sys.executable, "-m", "omview", "help", *words.split()], capture_output=True, text=True)
    assert (done.returncode, said in done.stdout + done.stderr) == (status, True)


def test_the_guide_is_searched_first_and_the_design_is_not() -> None:
    assert [page for page, _ in search("firewall ports")][:2] == ["install", "cluster"]
    assert "BLAKE2b" in PAGES["security"]
    assert search("BLAKE2b") == []


def test_a_section_is_shown_with_its_subsections_only() -> None:
    headings = re.findall(r"^#+ .*", topic("behaviour workers"), re.MULTILINE)
    assert headings == ["# Workers", "## When a worker returns to its job", "## Sockets"]
    assert re.findall(r"^#+ .*", topic("behaviour timers"), re.MULTILINE) == ["## Timers"]


def test_a_link_is_shown_as_the_command_that_follows_it() -> None:
    shown = subprocess.check_output([sys.executable, "-m", "omview", "help", "running"], text=True)
    assert "placement rules (`help job-rules placement-rules`)" in shown


def test_refusals_point_to_sections_that_exist() -> None:
    assert [anchor for anchor in CODES if not topic(f"behaviour {anchor}")] == []


def test_the_code_of_a_check_finds_its_section(omview):
    assert "omview help behaviour files" in omview("help", "stdio_file").out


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
