"""The help fits one screen, and every command has examples that parse."""

import re
import shlex

import click
import pytest

from omview.cli.examples import EXAMPLES
from omview.cli.overview import GROUPS
from omview.cli.root import VERBS, root
from tools.docs.generate import helps


def test_the_help_leads_with_twelve_commands_and_all_are_one_step_away(omview):
    said = omview("--help")
    lines = said.out.splitlines()
    assert said.code == 0
    assert len(lines) <= 22  # with the prompts before and after it
    assert max(map(len, lines)) < 80
    public = sorted(name for name, verb in VERBS.items() if verb.help)
    assert sorted(" ".join(GROUPS.values()).split()) == public
    assert len(set(re.findall(r"^  omview (\w+)", said.out, re.MULTILINE)) & set(public)) == 12
    assert "omview help all" in said.out
    assert set(public) <= set(omview("help", "all").out.split())


def test_the_help_of_run_leads_with_ten_options_and_all_are_one_step_away(omview):
    short = omview("run", "--help").out
    assert len(re.findall(r"^  -", short.partition("Options:")[2], re.MULTILINE)) == 10
    assert "omview help run" in " ".join(short.split())
    full = omview("help", "run").out
    assert all(name in full for param in root.get_command(None, "run").params[:-1] for name in param.opts)


def test_the_full_help_has_every_global_option(omview):
    text = omview("help", "all").out
    assert all(option in text for param in root.params for option in param.opts)


def test_every_command_has_examples_once():
    _, *pages = helps(click.Context(root, info_name="omview"))
    assert {path: text.count("Examples:") for path, text in pages} == {f"omview {path}": 1 for path in EXAMPLES}


@pytest.mark.parametrize("path", EXAMPLES)
def test_the_examples_parse(path, omview, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name in ("hosts.txt", "token.txt", "cluster.key", "day.json"):
        (tmp_path / name).touch()
    (tmp_path / "hpc").mkdir()
    lines = re.findall(r"^    omview (.*)", omview(*path.split(), "--help").out, re.MULTILINE)
    assert lines
    for line in lines:
        command, words = root, shlex.split(line, comments=True)
        while isinstance(command, click.Group):
            command = command.get_command(None, words.pop(0))
        command.make_context(path, words[: words.index("&&")] if "&&" in words else words).close()


def test_the_manual_knows_job_arrays(omview):
    assert "--each -" in omview("help", "job array").out.partition("---")[0]
