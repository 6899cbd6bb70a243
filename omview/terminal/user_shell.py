"""Chooses the shell for the lines of a list: the user's bash or zsh, set up so that POSIX lines run as in /bin/sh."""

from __future__ import annotations

import os
import shutil

from omcore.language.task_lines import POSIX_SHELL

_ZSH_SYNTAX = ("noignorebraces", "noksharrays", "noshglob", "noshfileexpansion", "bareglobqual", "shortloops")


def shell_for_lines() -> tuple[str, ...]:
    """Return the calling shell, else the login shell, else bash, else /bin/sh; with its options."""
    for path in (_parent(), os.environ.get("SHELL", ""), "bash"):
        name = os.path.basename(path)
        if name in ("bash", "zsh") and (found := shutil.which(path)):
            return _on_any_node(found), *(_bash_options if name == "bash" else _zsh_options)(echo_expands())
    return POSIX_SHELL


def echo_expands() -> bool:
    """Return whether `echo` expands backslashes in /bin/sh."""
    return os.path.basename(os.path.realpath("/bin/sh")) == "dash"


def _parent() -> str:
    try:
        return os.readlink(f"/proc/{os.getppid()}/exe").removesuffix(" (deleted)")
    except OSError:
        return ""


def _on_any_node(path: str) -> str:
    """Prefer the name in /bin, which also exists where /usr/bin is another directory."""
    usual = f"/bin/{os.path.basename(path)}"
    return usual if os.path.realpath(usual) == os.path.realpath(path) else os.path.abspath(path)


def _bash_options(escapes: bool) -> tuple[str, ...]:
    # Under ssh, bash would read ~/.bashrc, and undo an environment that the user has activated.
    return ("--norc", "-O", "xpg_echo") if escapes else ("--norc",)


def _zsh_options(escapes: bool) -> tuple[str, ...]:
    # Plain zsh splits no words, and reserves names such as `status` and `path`.
    return "--emulate", "sh", *(f"--{name}" for name in _ZSH_SYNTAX), "--nobsdecho" if escapes else "--bsdecho"
