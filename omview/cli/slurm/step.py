"""Runs the tasks of a step side by side: each gets all of the input, and its lines can carry its number."""

from __future__ import annotations

import contextlib
import os
import signal
import threading

from omcore.errors import OmError
from omview.cli.slurm import inherited, step_table

KILL_WAIT_S = 30
_PIECE = 65536
_PASSED_ON = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2)


def run_tasks(
    command: list[str],
    envs: list[dict[str, str]],
    streams: list[tuple[int, int, int]],
    cpus: list[set[int]],
    *,
    labelled: bool,
    ends_together: bool,
) -> int:
    """Start a task for each item of `envs`, `streams` and `cpus`, and return the highest exit code."""
    running: list[int] = []
    inputs: list[int] = []
    outputs: list[tuple[int, int, int]] = []  # the pipe of a task, where its lines go, and its number
    shares_input = sum(fds[0] == 0 for fds in streams) > 1
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, _PASSED_ON)
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # if it is ignored, no status can be had
    try:
        for rank, (env, fds) in enumerate(zip(envs, streams, strict=True)):
            own = list(fds)
            if shares_input and fds[0] == 0:
                own[0], end = os.pipe()
                inputs.append(end)
            for stream in (1, 2) if labelled else ():
                end, own[stream] = os.pipe()
                outputs.append((end, fds[stream], rank))
            running.append(_start(command, env, (own[0], own[1], own[2]), cpus[rank], mask))
            for pipe in set(own) - set(fds):
                os.close(pipe)
        step_table.note_tasks(running)
    except OSError as error:
        _signal(running, signal.SIGKILL)
        raise OmError(f"The step cannot start: {error.strerror}") from error
    if inputs:
        threading.Thread(target=_share_input, args=(inputs,), daemon=True).start()
    writers = _start_labelling(outputs, len(str(len(envs) - 1)))
    for number in _PASSED_ON:
        signal.signal(number, lambda number, _: _signal(running, number))
    signal.pthread_sigmask(signal.SIG_SETMASK, mask)
    status = _wait(running, ends_together)
    for writer in writers:
        writer.join()
    return status


def _start(command: list[str], env: dict[str, str], fds: tuple[int, int, int], cpus: set[int], mask: set[int]) -> int:
    """Fork, since a task has its own PID in a variable."""
    if pid := os.fork():
        with contextlib.suppress(OSError):  # it has done so itself
            os.setpgid(pid, pid)
        return pid
    try:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)
        inherited.become_task(command, env, fds, cpus)
    except OmError as error:
        os.write(2, os.fsencode(f"srun: error: {error.text}\n"))
        os._exit(error.exit_code)
    finally:
        os._exit(1)


def _wait(running: list[int], ends_together: bool) -> int:
    highest = 0
    while running:
        pid, status = os.wait()
        if pid not in running:  # a child of the shell that has become srun
            continue
        running.remove(pid)
        code = os.waitstatus_to_exitcode(status)
        if code and ends_together and not highest:
            _signal(running, signal.SIGTERM)
            signal.signal(signal.SIGALRM, lambda *_: _signal(running, signal.SIGKILL))
            signal.alarm(KILL_WAIT_S)
        highest = max(highest, 128 - code if code < 0 else code)
    return highest


def _signal(tasks: list[int], number: int) -> None:
    for task in tasks:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(task, number)


def _share_input(inputs: list[int]) -> None:
    with contextlib.suppress(OSError):
        while data := os.read(0, _PIECE):
            for pipe in inputs:
                with contextlib.suppress(BrokenPipeError):
                    _write(pipe, data)
    for pipe in inputs:
        os.close(pipe)


def _start_labelling(outputs: list[tuple[int, int, int]], width: int) -> list[threading.Thread]:
    turn = threading.Lock()

    def copy(fd: int, to: int, rank: int) -> None:
        with open(fd, "rb") as pipe, contextlib.suppress(BrokenPipeError):
            label = b"%*d: " % (width, rank)
            while line := pipe.readline(_PIECE):
                with turn:
                    _write(to, label + line)

    threads = [threading.Thread(target=copy, args=output) for output in outputs]
    for thread in threads:
        thread.start()
    return threads


def _write(descriptor: int, data: bytes) -> None:
    while data:
        data = data[os.write(descriptor, data) :]
