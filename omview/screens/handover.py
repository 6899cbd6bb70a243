"""Lends the terminal to another program, and takes it back: a job's terminal, a shell, or the user's own by ctrl+z."""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
import sys
import time
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Protocol

from textual.app import App, SuspendNotSupported

from omcore.client import Elsewhere
from omcore.common import ssh
from omcore.errors import Refused, UsageError
from omcore.types import JobView, NodeView
from omview.commands import key_for
from omview.context import AppContext
from omview.dialogs.prompt import Prompt
from omview.model.cluster import job_label, live_jobs, queued_here

SOON_S = 2.0  # a program that fails within this time has printed an error
SSH_FAILED = 255
FROM_THE_KEYBOARD = signal.SIGINT, signal.SIGQUIT, signal.SIGTSTP


class LendingScreen(Protocol):
    """The screen that gives up the terminal, and is drawn again afterwards."""

    @property
    def om(self) -> AppContext: ...
    @property
    def app(self) -> App[Any]: ...
    def redraw(self) -> None: ...


def shell(screen: LendingScreen, node: NodeView) -> None:
    """Open the user's shell on a node."""
    banner = f"A shell on {node.name}. Type exit to return to omview."
    _on_node(screen, node, f"Open a shell on {node.name}", banner, (os.environ.get("SHELL") or "/bin/sh",), ())


def attach(screen: LendingScreen, job: JobView) -> None:
    """Connect the terminal to a job, at its home."""
    nodes = screen.om.view.nodes if screen.om.view else ()
    if (home := next((node for node in nodes if node.number == job.home), None)) is not None:
        banner = f"Attached to {job_label(job)}. Type ~. on a new line to return to omview."
        words = "omview", "attach", "--", job.id
        question = f"The terminal of {job_label(job)} is on {home.name}"
        _on_node(screen, home, question, banner, (sys.executable, "-P", "-m", *words), (ssh.remote_command(*words),))


def suspend(screen: LendingScreen) -> None:
    """Stop the app as ctrl+z does, unless that would stop an engine which others need."""
    view = screen.om.view
    if view is not None and view.engine == "embedded" and (len(view.nodes) > 1 or live_jobs(view) or queued_here(view)):
        screen.om.say_not_now(None, f"the engine runs in this window. {key_for('node.shell')} opens a shell")
    elif os.getpgrp() == os.getsid(0):  # the kernel drops SIGTSTP there, and Textual would stop for good
        screen.om.say_not_now(None, "there is no shell to return to")
    else:
        screen.app.action_suspend_process()


def _on_node(
    screen: LendingScreen, node: NodeView, question: str, banner: str, here: Sequence[str], there: Sequence[str]
) -> None:
    """Run the command `here` if `node` is this machine, else `there` over ssh.

    A node chooses its own name, so the user must confirm a host name that they have not given themselves.
    """
    om = screen.om

    def by_ssh(host: str | None) -> None:
        if host:
            program, *options = ssh.options(terminal=True)
            escape = ("-e", "none") if there else ()  # ~. is for `omview attach`
            om.ask(_lend(screen, banner, (program, *escape, *options, ssh.check_host(host), *there)), "terminal")

    if node.view_only or (node.me and om.host):
        by_ssh(node.id if node.view_only else om.host)
    elif node.me:
        om.ask(_lend(screen, banner, here), "terminal")
    else:
        address = next((f" Its address is {one.rpartition(':')[0].strip('[]')}." for one in node.info.addresses), "")
        about = f"Your own ssh logs in to this host, or to the USER@HOST that you type.{address}"
        om.push_screen(Prompt(question, about, "log in", ssh.check_host, node.info.name), by_ssh)


async def _lend(screen: LendingScreen, banner: str, words: Sequence[str]) -> None:
    """Run a program on the app's terminal.  The event loop keeps running, because an embedded engine shares it."""
    om, app = screen.om, screen.app
    if Elsewhere.looking:
        raise Refused("This omview is read-only.", "It was started with --look.")
    if om.lent:
        return
    # Not SIG_IGN, which the program would inherit.
    before = {number: signal.signal(number, lambda *_: None) for number in FROM_THE_KEYBOARD}
    om.lent = True
    try:
        with app.suspend():
            await asyncio.to_thread(_run, banner, words)
    except SuspendNotSupported:
        raise UsageError("That needs a real terminal.", "Open omview in one.") from None
    finally:
        om.lent = False
        for number, handler in before.items():
            signal.signal(number, handler)
    screen.redraw()
    app.screen.refresh(layout=True)


def _run(banner: str, words: Sequence[str]) -> None:
    print(f"\n{banner}", flush=True)
    began = time.monotonic()
    try:
        status = _call(words)
    except OSError as error:
        print(f"{words[0]} cannot be started: {error.strerror}.")
        status = SSH_FAILED
    if status == SSH_FAILED or (status and time.monotonic() - began < SOON_S):
        print("Press Enter to return to omview.", flush=True)
        sys.stdin.readline()


def _call(words: Sequence[str]) -> int:
    """Run a program until it exits. If it stops, continue it at once, because there is no shell for `fg`."""
    with subprocess.Popen(words) as child:
        while (state := os.waitid(os.P_PID, child.pid, os.WEXITED | os.WSTOPPED | os.WNOWAIT)) and (
            state.si_code == os.CLD_STOPPED
        ):
            child.send_signal(signal.SIGCONT)
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTTOU})
    with suppress(OSError):  # a shell that was killed has not given the terminal back
        os.tcsetpgrp(0, os.getpgrp())
    signal.pthread_sigmask(signal.SIG_SETMASK, mask)
    return child.returncode
