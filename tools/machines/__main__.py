"""`make test-machines`: two whole machines do the main job of omview; a line for each thing they must be able to do.

python -m tools.machines [--keep] [SCENE]...    --keep: machines stay as they are afterwards; the next run goes on there
python -m tools.machines ssh m1 [COMMAND]       a shell, or a command, on one of them
python -m tools.machines down                   end them, and forget their disks

A run of all scenes that is interrupted leaves the machines, and the next one continues with the scene that was cut off.
"""

from __future__ import annotations

import json
import os
import sys
import time
from collections.abc import Callable

from tools.machines import directory_scenes, nfs_scenes, qemu, scenes, service_scenes
from tools.machines.ahead_scene import ahead

Scene = Callable[[qemu.Machine, qemu.Machine], None]
SCENES: tuple[Scene, ...] = (
    *scenes.SCENES,
    ahead,
    *service_scenes.SCENES,
    *nfs_scenes.SCENES,
    *directory_scenes.SCENES,
)


def main(words: list[str]) -> int:
    """Do what is asked; 1 if a scene failed."""
    if words[:1] == ["down"]:
        qemu.down()
        return 0
    if words[:1] == ["ssh"]:
        command = qemu.Machine(int(words[1].removeprefix("m"))).login("ana")
        os.execvp(command[0], [*command[:1], *(["-t"] if sys.stdin.isatty() else []), *command[1:], *words[2:]])
    keep, names = "--keep" in words, {word for word in words if word != "--keep"}
    if unknown := names - {scene.__name__ for scene in SCENES}:
        known = " ".join(scene.__name__ for scene in SCENES)
        raise SystemExit(f"there is no scene {' '.join(sorted(unknown))}; there are: {known}")
    began = time.monotonic()
    first, second = qemu.up(2)
    print(f"ok    {time.monotonic() - began:5.0f} s  two machines are up", flush=True)
    note = first.folder / "scenes.json"  # it goes with the disks
    passed: dict[str, bool] = json.loads(note.read_text()) if note.exists() and not names else {}
    for scene in SCENES:
        if (name := scene.__name__) in passed:
            print(f"{'ok  ' if passed[name] else 'FAIL'}  earlier  {scene.__doc__}", flush=True)
        elif not names or name in names:
            passed[name] = passes(scene, first, second)
            if not names:
                note.write_text(json.dumps(passed))
    if not keep:
        qemu.down()
    return 0 if all(passed.values()) else 1


def passes(scene: Scene, first: qemu.Machine, second: qemu.Machine) -> bool:
    """Play a scene, and print how it went."""
    began, fault = time.monotonic(), ""
    try:
        scene(first, second)
    except (qemu.Failed, AssertionError) as error:
        fault = f"\n      {scene.__name__}: {error}"
    print(f"{'FAIL' if fault else 'ok  '}  {time.monotonic() - began:5.0f} s  {scene.__doc__}{fault}", flush=True)
    return not fault


if __name__ == "__main__":
    try:
        sys.exit(main(sys.argv[1:]))
    except KeyboardInterrupt:
        sys.exit("The machines still run. Run this again to continue, or end them: python -m tools.machines down")
