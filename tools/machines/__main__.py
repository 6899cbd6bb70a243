"""`make test-machines`: two whole machines do the main job of omview; a line for each thing they must be able to do.

python -m tools.machines [--keep] [SCENE]...    --keep: machines stay as they are afterwards, for named scenes
python -m tools.machines ssh SITE m1 [COMMAND]  a shell, or a command, on one of them
python -m tools.machines down                   end them, and forget their disks

Each site (user, files, service, nfs) has its own two machines, which keep about one core busy.  Sites run side by side.
After an interrupted run of all scenes, the next one sets up new machines and continues with the scene that was cut off.
Machines keep the omview that they were first started with.  SLOWER=4 is how many times slower their clocks run.
"""

from __future__ import annotations

import json
import multiprocessing
import os
import signal
import sys
import time
import traceback
from collections.abc import Callable
from functools import partial
from pathlib import Path

from omcore.common.stored import replace_file
from tools.machines import (
    conda,
    directory_scenes,
    file_scenes,
    installed,
    nfs_scenes,
    qemu,
    queue_scenes,
    scenes,
    service_scenes,
)
from tools.machines.ahead_scene import ahead

Scene = Callable[[qemu.Machine, qemu.Machine], None]
SITES: dict[str, tuple[Scene, ...]] = {
    "user": (*scenes.SCENES, ahead, *queue_scenes.SCENES),
    "files": file_scenes.SCENES,
    "service": service_scenes.SCENES,
    "nfs": (*nfs_scenes.SCENES, *directory_scenes.SCENES),
}
PREPARING = (scenes.joins, file_scenes.apart, service_scenes.service, nfs_scenes.nfs, directory_scenes.readme)
"""The later scenes of their site need these, and no others."""


def main(words: list[str]) -> int:
    """Do what is asked; 1 if a scene failed."""
    if words[:1] == ["down"]:
        for site in SITES:
            qemu.down(site)
        _forget_results()
        return 0
    if words[:1] == ["ssh"]:
        if len(words) < 3 or words[1] not in SITES:
            raise SystemExit(__doc__)
        command = qemu.Machine(words[1], int(words[2].removeprefix("m"))).logins.words("ana")
        os.execvp(command[0], [*command[:1], *(["-t"] if sys.stdin.isatty() else []), *command[1:], *words[3:]])
    keep, names = "--keep" in words, {word for word in words if word != "--keep"}
    known = [scene.__name__ for site in SITES.values() for scene in site]
    if unknown := names.difference(known):
        raise SystemExit(f"there is no scene {' '.join(sorted(unknown))}; there are: {' '.join(known)}")
    play_site = partial(play, names=names, keep=keep, version=installed.version())
    qemu.build()
    conda.supply()
    installed.package()
    at_once = min(len(SITES), len(os.sched_getaffinity(0)) + 1)
    with multiprocessing.get_context("fork").Pool(at_once, signal.signal, (signal.SIGINT, signal.SIG_DFL)) as pool:
        results = [one for site in pool.map(play_site, SITES, 1) for one in site]
    print(f"{sum(results)} of {len(results)} scenes passed.")
    if not names:
        _forget_results()
    return 0 if all(results) else 1


def play(site: str, names: set[str], keep: bool, version: str) -> list[bool]:
    """Play the named scenes of a site, or all that this version has left; returns for each whether it passed."""
    note = _note(site)
    passed: dict[str, bool] = json.loads(note.read_text()).get(version, {}) if note.exists() and not names else {}
    due = names or _left(SITES[site], passed)
    if due and not names:
        qemu.down(site)  # a scene that was cut off may have left a firewall up, or a server stalled
    machines: list[qemu.Machine] = []
    for scene in SITES[site]:
        if (name := scene.__name__) in due:
            machines = machines or qemu.up(site, 2)
            passed[name] = passes(scene, *machines) and passed.get(name, True)
            if not names:
                replace_file(note, json.dumps({version: passed}).encode(), sync=False)
        elif name in passed:
            print(f"{'ok  ' if passed[name] else 'FAIL'}  earlier  {name}: {scene.__doc__}", flush=True)
    if passed and not keep:
        qemu.down(site)
    return list(passed.values())


def _left(site: tuple[Scene, ...], played: dict[str, bool]) -> set[str]:
    left = {scene.__name__ for scene in site}.difference(played)
    return left | {scene.__name__ for scene in site if left and scene in PREPARING}


def passes(scene: Scene, first: qemu.Machine, second: qemu.Machine) -> bool:
    """Play a scene, and print how it went."""
    began, fault = time.monotonic(), ""
    try:
        scene(first, second)
    except (qemu.Failed, AssertionError) as error:
        fault = f"\n      {error}"
    except Exception:  # the other scenes are still worth their hour
        fault = f"\n{traceback.format_exc()}"
    took = time.monotonic() - began
    print(f"{'FAIL' if fault else 'ok  '}  {took:5.0f} s  {scene.__name__}: {scene.__doc__}{fault}", flush=True)
    return not fault


def _note(site: str) -> Path:
    return qemu.RUNNING / site / "scenes.json"


def _forget_results() -> None:
    for site in SITES:
        _note(site).unlink(missing_ok=True)


if __name__ == "__main__":
    try:
        sys.exit(main(sys.argv[1:]))
    except KeyboardInterrupt:
        sys.exit("The machines still run. Run this again to continue, or end them: python -m tools.machines down")
