"""A randomised judge of the file service.  Its scenes run like those of `file_service.py`.

A program at home and jobs on two nodes take turns on one small tree, as fast as they can.  Each step is also done to
a *model*, a directory on the same disk that all of them use directly, and must have the same result there.  Between its
turns a player reads at random, which fills the caches with what is about to change.

OMVIEW_TEST_SEED and OMVIEW_TEST_TURNS choose another run or a longer one.  The seed fixes the steps, not the races.
"""

import contextlib
import errno
import fcntl
import multiprocessing
import os
import random
import signal
import stat
import sys
import time
import traceback
from pathlib import Path
from string import ascii_letters

from tests.support.scenes import file_disks
from tests.support.scenes.file_service import SERVER, Node, age, main, real_disk, signal_server

JUDGED = {}
SEED, TURNS = int(os.environ.get("OMVIEW_TEST_SEED", "1")), int(os.environ.get("OMVIEW_TEST_TURNS", "25"))
MOST_S = 120 + 4 * TURNS
_STEPS, _MANY, _PAUSE_S = 8, 5000, 0.05
_NAMES = ("a", "b", "c")
_OF_A_RACE = (errno.ENOENT, errno.ENOTDIR, errno.EISDIR, errno.EINVAL, errno.ELOOP)


class Tree:
    """One player's way to the tree or to the model.  A step takes two paths and some bytes, and uses what it needs."""

    def __init__(self, top):
        self.top, self._held = Path(top), None

    def do(self, step, path, other, data):
        try:
            return getattr(self, step)(self.top / path, other, data)
        except OSError as error:
            return errno.errorcode[error.errno]

    def read(self, path, *_):
        return path.read_bytes()

    def status(self, path, *_):
        found = path.stat()
        return found.st_mode, found.st_size * stat.S_ISREG(found.st_mode)

    def names(self, path, *_):
        return sorted(set(os.listdir(path.parent)) - {"lock"})

    def target(self, path, *_):
        return os.readlink(path)

    def write(self, path, _, data):
        path.write_bytes(data)

    def append(self, path, _, data):
        with path.open("ab") as file:
            file.write(data)

    def overwrite(self, path, _, data):
        with path.open("r+b") as file:
            file.write(data)

    def truncate(self, path, _, data):
        os.truncate(path, len(data))

    def replace(self, path, _, data):
        (new := self.top / "new").write_bytes(data)
        self._put(new, path)

    def turn_link(self, path, other, _):
        (new := self.top / "new").symlink_to(other[-1])
        self._put(new, path)

    def _put(self, new, path):
        try:
            new.rename(path)
        finally:
            new.unlink(missing_ok=True)

    def remove(self, path, *_):
        path.unlink()

    def make_directory(self, path, *_):
        path.mkdir()

    def remove_directory(self, path, *_):
        path.rmdir()

    def rename(self, path, other, _):
        path.rename(self.top / other)

    def link(self, path, other, _):
        os.link(path, self.top / other, follow_symlinks=False)

    def hold(self, path, *_):
        self.let_go()
        self._held = path.open("rb", 0)

    def read_held(self, *_):
        return self._held and os.pread(self._held.fileno(), 1 << 20, 0)

    def let_go(self):
        if self._held:
            self._held.close()
        self._held = None


LOOKS = ("read", "status", "names", "target")
CHANGES = ("write", "append", "overwrite", "truncate", "replace", "turn_link", "remove", "rename")
CHANGES += ("make_directory", "make_directory", "remove_directory")
OF_INODES = ("link", "hold", "read_held", "read_held")


def _path(dice):
    if dice.random() < 0.01:
        return f"many/{dice.randrange(_MANY)}"
    return "/".join(dice.choices(_NAMES, k=dice.choice((1, 1, 2, 2, 3))))


def _data(dice):
    return dice.randbytes(dice.choice((1, 9, 9, 5000)))


class Player:
    """A program at home, or a job on a `node`."""

    def __init__(self, name, tree, model, steps, node=None):
        self.name, self.node, self._steps = name, node, steps
        self.tree, self.model = Tree(node(tree) if node else tree), Tree(model)
        self._dice = random.Random(f"{SEED} {name}")

    def take_turn(self):
        """It begins with a look at what the last turn has ended with, which has had the least time to arrive."""
        dice = self._dice
        chosen = [(dice.choice(self._steps), _path(dice), _path(dice), _data(dice)) for _ in range(_STEPS)]
        for step in (
            ("target", "current", "", b""),
            *chosen,
            ("turn_link", "current", dice.choice(ascii_letters), b""),
        ):
            got, right = self.tree.do(*step), self.model.do(*step)
            assert got == right, f"seed {SEED}: {self.name} got {got!r:.80} for {step[:3]}, and not {right!r:.80}"
        if dice.random() < 0.05:
            age()

    def peek(self):
        chosen = [(self._dice.choice(LOOKS), _path(self._dice)) for _ in range(_STEPS)]
        for step in (*chosen, ("target", "current")):
            got = self.tree.do(*step, "", b"")
            is_error = isinstance(got, str) and got in errno.errorcode.values()
            assert not is_error or getattr(errno, got) in _OF_A_RACE, f"{self.name} got {got} for {step}"

    def barrier(self):
        assert not (lost := self.node and self.node.barrier().lost), lost

    def play(self, way, name):
        self._dice.seed(f"{SEED} {self.name} {name}")
        for _ in range(TURNS):
            with way(self):
                self.take_turn()
            self.peek()
            if not self.node:  # or it would have had all its turns before a job has had two
                time.sleep(self._dice.random() * _PAUSE_S)
        self.tree.let_go()
        self.barrier()


@contextlib.contextmanager
def _by_name(take, release):
    while True:
        with contextlib.suppress(FileExistsError):
            take()
            break
        os.sched_yield()
    yield
    release()


def by_mkdir(player):
    lock = player.tree.top / "lock"
    return _by_name(lock.mkdir, lock.rmdir)


def by_exclusive_open(player):
    lock = player.tree.top / "lock"
    return _by_name(lambda: lock.touch(exist_ok=False), lock.unlink)


@contextlib.contextmanager
def by_flock(player):
    with (player.tree.top.parent / "guard").open("a") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        yield


def by_pipe():
    """Return a way with the barriers that an engine makes for a message, and at a task's start and end."""
    taking, giving = os.pipe()
    os.write(giving, b".")

    @contextlib.contextmanager
    def way(player):
        os.read(taking, 1)
        player.barrier()
        yield
        player.barrier()
        os.write(giving, b".")

    return way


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


def judge(home, mount, steps=LOOKS * 3 + CHANGES + OF_INODES):
    (disk := home / "disk").mkdir()
    with mount(disk) if mount is real_disk else contextlib.nullcontext(mount(disk)):
        tree, model = disk / "tree", disk / "model"
        for top in (tree, model):
            (top / "many").mkdir(parents=True)
            for number in range(_MANY):
                (top / "many" / str(number)).touch()
        nodes = {name: Node(f"{name}-{home.name}") for name in ("first", "second")}
        players = [Player(name, tree, model, steps, nodes.get(name)) for name in ("home", *nodes)]
        for name, way in {"mkdir": by_mkdir, "O_EXCL": by_exclusive_open, "flock": by_flock, "pipe": by_pipe()}.items():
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
    judge(home, file_disks.sshfs, LOOKS * 3 + CHANGES)


if __name__ == "__main__":
    main(sys.argv[1:], JUDGED, most_s=MOST_S)
