"""A randomised judge of the file service: a program at home and two nodes play `file_turns.py` on each kind of disk.

Its scenes run like those of `file_service.py`.
"""

import contextlib
import multiprocessing
import os
import random
import signal
import sys
import traceback
from functools import partial

import pytest

from omcore.host.linux import syscalls
from tests.support.scenes import file_disks
from tests.support.scenes.file_service import SERVER, Node, age, main, real_disk, signal_server
from tests.support.scenes.file_turns import ALL_STEPS, CHANGES, LOOKS, MOST_S, SEED, TURNS, WAYS, Player, by_pipe, plant
from tests.support.waiting import wait_for

JUDGED = {}


def _play_round(players, way, name):
    troubles = (forking := multiprocessing.get_context("fork")).SimpleQueue()

    def play(player):
        try:
            player.play(way, name)
            troubles.put("")
        except BaseException:
            troubles.put(f"with {name}: {traceback.format_exc()}")

    processes = [forking.Process(target=play, args=(player,)) for player in players]
    for process in processes:
        process.start()
    try:
        for _ in processes:
            assert not (trouble := troubles.get()), trouble
    finally:
        for process in processes:
            process.kill(), process.join()


def _await_last_close(tops, step, path, other, _):
    """libfuse keeps a removed file under a hidden name for as long as a reader has it open, also without omview."""
    if step in ("replace", "copy", "turn_link", "remove", "rename"):
        for directory in {(top / name).parent for top in tops for name in (path, other)}:
            wait_for(lambda: not any(directory.glob(".fuse_hidden*")))  # noqa: B023  # called at once


def judge(home, mount, steps=ALL_STEPS, settle=lambda *_: None):
    (disk := home / "disk").mkdir()
    with mount(disk) if mount is real_disk else contextlib.nullcontext(mount(disk)):
        tree, model = disk / "tree", disk / "model"
        plant(tree), plant(model)
        nodes = {name: Node(f"{name}-{home.name}") for name in ("first", "second")}
        waits = {"age": age, "settle": partial(settle, (tree, model))}
        players = [Player(name, tree, model, steps, nodes.get(name), **waits) for name in ("home", *nodes)]
        for name, way in (WAYS | {"pipe": by_pipe()}).items():
            _play_round(players, way, name)
            if name == "O_EXCL":
                _change_without_server(players)


def _change_without_server(players):
    signal_server(signal.SIGKILL)
    players[0].take_turn()
    players[0].tree.let_go(), players[0].model.let_go()
    SERVER.review()
    for player in players:
        player.barrier()


def scene(function):
    JUDGED[function.__name__] = function


@scene
def on_disk(home, a, b):
    judge(home, real_disk)


@scene
def on_tmpfs(home, a, b):
    judge(home, file_disks.tmpfs)


@scene
def on_overlay(home, a, b):
    judge(home, file_disks.overlay)


@scene
def on_ramfs(home, a, b):
    judge(home, file_disks.ramfs)


@scene
def on_sshfs(home, a, b):
    """It has neither hard links nor files without a name."""
    judge(home, file_disks.sshfs, LOOKS * 3 + CHANGES, _await_last_close)


@scene
def on_cached(home, a, b):
    """As on NFS, each name of a file has attributes of its own there, and a deleted file that is open gets a name."""
    judge(home, file_disks.cached, LOOKS * 3 + CHANGES, _await_last_close)


def _replace_carelessly(path, data):
    """As a shell does, it checks write() and not close()."""
    fd = os.open(new := path.with_name("new"), os.O_WRONLY | os.O_CREAT | os.O_TRUNC)
    try:
        while data:
            data = data[os.write(fd, data) :]
    finally:
        with contextlib.suppress(OSError):
            os.close(fd)
    new.rename(path)


@scene
def on_full_disk(home, a, b):
    """Each job replaces files until the disk is full.  It must learn of that, and leave every file whole."""
    syscalls.mount("small", str(home), "tmpfs", 0, "size=256k")
    dice, right = random.Random(SEED), {}
    for number in range(min(TURNS // 5, 20)):
        node = Node(f"filling-{number}")
        with pytest.raises(OSError) as raised:  # noqa: PT012
            while True:
                name, data = dice.choice("abc"), dice.randbytes(dice.choice((9, 5000, 60_000, 90_000)))
                _replace_carelessly(node(home / name), data)
                right[name] = data
        assert "No space left" in (node.barrier().lost or raised.value.strerror), raised.value
        (home / "new").unlink(missing_ok=True)
        assert {path.name: path.read_bytes() for path in home.iterdir()} == right, f"seed {SEED}, job {number}"


if __name__ == "__main__":
    main(sys.argv[1:], JUDGED, most_s=MOST_S)
