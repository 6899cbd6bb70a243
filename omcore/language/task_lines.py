"""How a line of a list becomes a command: its shell, its variables, and the programs that it needs.  Pure."""

from __future__ import annotations

import re

from omcore.language.job_variables import TASK, value_of, with_threads, with_values
from omcore.types import RunSpec, replace
from omcore.types.queue import LONGEST_COMMAND

POSIX_SHELL = ("/bin/sh",)
LAST_LINE = "\nexit"
"""Keeps bash and zsh from replacing themselves with the last program, which changes statuses and what `setsid` does."""
_MOST_PROGRAMS = 8
_LONGEST_READ = 4096

_WORD = r"""(?>[^\s'"`\\;&|<>()]++|'[^']*+'|"[^"`\\(]*+"|\\.)++"""
_TOKEN = re.compile(rf"[ \t]*+(?:(?P<redirection>[\d&]?[<>][>&|]?[ \t]*+{_WORD})|(?P<word>{_WORD})|&&|\|[|&]?|[;&])")
_ASSIGNMENT = re.compile(r"[A-Za-z_]\w*=")
_PROGRAM = re.compile(r"[\w./][\w./+@-]{0,199}")
_PREFIX = re.compile(r"time|timeout|nohup|nice|exec|env|-[nk]|-?[\d.]+[smhd]?")  # with their usual arguments
_HARMLESS = ("cd", "echo", "printf", "pwd", "true", "wait", "umask", "ulimit", "set", ":")
_ONLY_FOR_THE_SHELL = ("cd", "pushd", "export", "unset", "alias", "umask", "set")
_ACTIVATES = re.compile(r"\s*(?:(?:source|\.) \S*/activate|conda activate [^;&|\n]*|module load [^;&|\n]*)\s*")
_OF_THE_SHELL = re.compile(
    r"\.|source|eval|export|unset|alias|declare|typeset|local|readonly|let|read|mapfile|readarray|exit|return|trap|kill"
    r"|shift|shopt|setopt|print|pushd|popd|command|builtin|type|hash|test|false|disown|coproc"
    r"|if|for|while|until|case|select|function|repeat|module|ml|conda|mamba|micromamba|spack"
)
"""After these, a line may find programs in other places, or not need them at all."""


def command_of(shell: tuple[str, ...], line: str) -> tuple[str, ...]:
    """Return the command that runs a line."""
    fits = len(line.encode()) + len(LAST_LINE) <= LONGEST_COMMAND
    return *shell, "-c", line + LAST_LINE if fits and shell != POSIX_SHELL else line


def as_typed(command: tuple[str, ...]) -> tuple[str, ...]:
    """Return the result of `command_of` without what only the shell needs."""
    return (command[0], "-c", command[-1].removesuffix(LAST_LINE)) if command[-2:-1] == ("-c",) else command


def spec_of(spec: RunSpec, shell: tuple[str, ...], number: int, line: str) -> RunSpec:
    """Return the request that starts one line of the list that `spec` describes."""
    return replace(spec, command=command_of(shell, line), env=with_values(spec.env, {TASK: number}), batch=True)


def with_variables(spec: RunSpec, cores: int) -> RunSpec:
    """Limit numerical libraries to this many cores, and make Python print at once, unless the user has chosen."""
    unbuffered = ("PYTHONUNBUFFERED=1",) if value_of(spec.env, "PYTHONUNBUFFERED") is None else ()
    return replace(spec, env=with_threads((*spec.env, *unbuffered), cores))


def programs_of(line: str) -> tuple[str, ...]:
    """Return programs that a line plainly calls.  They only choose its node: a line runs even if no node has them."""
    found: list[str] = []
    for at, words in enumerate(_commands(line)[0]):
        name = next((word for word in words if not (_PREFIX.fullmatch(word) or _ASSIGNMENT.match(word))), ":")
        if any(word.startswith("PATH=") for word in words):
            break
        if name in _HARMLESS or (at and "/" in name):  # the line may have made that file, or changed its directory
            continue
        if _OF_THE_SHELL.fullmatch(name) or not _PROGRAM.fullmatch(name):
            break
        found.append(name)
    return tuple(dict.fromkeys(found))[:_MOST_PROGRAMS]


def only_sets_up(line: str) -> bool:
    """Return whether a line changes nothing but its own shell, as `cd` and `export` do."""
    if _ACTIVATES.fullmatch(line):
        return True
    if not (line.lstrip().startswith(_ONLY_FOR_THE_SHELL) or _ASSIGNMENT.match(line.lstrip())):
        return False
    commands, whole = _commands(re.sub(r"\$\([^()]*\)", "x", line))
    return whole and all(words[0] in _ONLY_FOR_THE_SHELL or all(map(_ASSIGNMENT.match, words)) for words in commands)


def _commands(line: str) -> tuple[list[list[str]], bool]:
    """Return the words of a line's first simple commands, and whether that is all of the line."""
    commands: list[list[str]] = [[]]
    at, line = 0, line.rstrip()
    while at < _LONGEST_READ and (token := _TOKEN.match(line, at)):
        at = token.end()
        if token["word"] and token["word"].startswith("#"):
            at = at if "\n" in line[at:] else len(line)
            break
        if token["word"]:
            commands[-1].append(token["word"])
        elif token[0].endswith("||"):  # the line expects that they may fail
            return [], False
        elif not token["redirection"]:
            commands.append([])
    if line[at:].lstrip().startswith("()"):  # the name of a function
        commands.pop()
    return [words for words in commands if words], at == len(line)
