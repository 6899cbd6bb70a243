"""Runs the tasks of a step side by side: each gets all of the input, and its lines can carry its number."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import threading
from typing import IO

from omview.cli.slurm import inherited

_PIECE = 65536
_PASSED_ON = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2)


def run_tasks(
    command: list[str], variables: list[dict[str, str]], outputs: list[tuple[int, int]], labelled: bool
) -> int:
    """Start a task for each item of `variables` and `outputs`, and return the highest exit code."""
    tasks: list[subprocess.Popen[bytes]] = []
    for number in _PASSED_ON:
        signal.signal(number, lambda number, _: _signal(tasks, number))
    env = inherited.environment()
    for own, (out, err) in zip(variables, outputs, strict=True):
        try:
            task = subprocess.Popen(
                command,
                env=env | own,
                stdin=subprocess.PIPE if len(variables) > 1 else None,
                stdout=subprocess.PIPE if labelled else out,
                stderr=subprocess.PIPE if labelled else err,
                process_group=0,
            )
        except OSError as error:
            _signal(tasks, signal.SIGKILL)
            raise inherited.not_started(command[0], error) from error
        tasks.append(task)
    if inputs := [task.stdin for task in tasks if task.stdin]:
        threading.Thread(target=_share_input, args=(inputs,), daemon=True).start()
    writers = _start_labelling(tasks, outputs) if labelled else []
    statuses = [task.wait() for task in tasks]
    for writer in writers:
        writer.join()
    return max(128 - status if status < 0 else status for status in statuses)


def _signal(tasks: list[subprocess.Popen[bytes]], number: int) -> None:
    for task in tasks:
        if task.returncode is None:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(task.pid, number)


def _share_input(inputs: list[IO[bytes]]) -> None:
    with contextlib.suppress(OSError):
        while data := os.read(0, _PIECE):
            for pipe in inputs:
                with contextlib.suppress(BrokenPipeError):
                    _write(pipe.fileno(), data)
    for pipe in inputs:
        pipe.close()


def _start_labelling(tasks: list[subprocess.Popen[bytes]], outputs: list[tuple[int, int]]) -> list[threading.Thread]:
    turn, width = threading.Lock(), len(str(len(tasks) - 1))

    def copy(pipe: IO[bytes], to: int, rank: int) -> None:
        with pipe, contextlib.suppress(BrokenPipeError):
            label = b"%*d: " % (width, rank)
            while line := pipe.readline(_PIECE):
                with turn:
                    _write(to, label + line)

    threads = [
        threading.Thread(target=copy, args=(pipe, to, rank))
        for rank, task in enumerate(tasks)
        for pipe, to in zip((task.stdout, task.stderr), outputs[rank], strict=True)
    ]
    for thread in threads:
        thread.start()
    return threads


def _write(descriptor: int, data: bytes) -> None:
    while data:
        data = data[os.write(descriptor, data) :]
