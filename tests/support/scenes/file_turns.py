"""Players that take turns on one small tree, as fast as they can, for the judges of the file service.

Each step is also done to a *model*, a directory that all players use directly, and must have the same result there.
Between its turns a player reads at random, which fills the caches with what is about to change.

OMVIEW_TEST_SEED and OMVIEW_TEST_TURNS choose another run or a longer one.  The seed fixes the steps, not the races.
As a program, `NAME TREE MODEL` takes one turn, and `NAME TREE MODEL WAY END` plays until the file END exists.
"""

import contextlib
import ctypes
import errno
import fcntl
import os
import random
import stat
import sys
import time
from pathlib import Path
from string import ascii_letters

SEED, TURNS = int(os.environ.get("OMVIEW_TEST_SEED", "1")), int(os.environ.get("OMVIEW_TEST_TURNS", "25"))
MOST_S = 120 + 4 * TURNS
_STEPS, _MANY, _PAUSE_S = 8, 5000, 0.05
_libc = ctypes.CDLL(None, use_errno=True)  # conda's Python has no os.copy_file_range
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

    def copy(self, path, other, _):
        with (self.top / other).open("rb") as source, (new := self.top / "new").open("wb") as target:
            while copied := _libc.copy_file_range(source.fileno(), None, target.fileno(), None, 1 << 20, 0):
                assert copied > 0, os.strerror(ctypes.get_errno())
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
CHANGES = ("write", "append", "overwrite", "truncate", "replace", "copy", "turn_link", "remove", "rename")
CHANGES += ("make_directory", "make_directory", "remove_directory")
OF_INODES = ("link", "hold", "read_held", "read_held")
ALL_STEPS = LOOKS * 3 + CHANGES + OF_INODES


def _path(dice):
    if dice.random() < 0.01:
        return f"many/{dice.randrange(_MANY)}"
    return "/".join(dice.choices(_NAMES, k=dice.choice((1, 1, 2, 2, 3))))


def _data(dice):
    return dice.randbytes(dice.choice((1, 9, 9, 5000)))


class Player:
    """A program at home or a job, perhaps on the `node` of a scene.

    `age` waits until all files are old.  `settle` is given each step, and waits until the disk has finished it.
    """

    def __init__(self, name, tree, model, steps, node=None, *, age=lambda: None, settle=lambda *_: None):
        self.name, self.node, self._steps, self._age, self._settle = name, node, steps, age, settle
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
            self._settle(*step)
        if dice.random() < 0.05:
            self._age()

    def peek(self):
        chosen = [(self._dice.choice(LOOKS), _path(self._dice)) for _ in range(_STEPS)]
        for step in (*chosen, ("target", "current")):
            got = self.tree.do(*step, "", b"")
            is_error = isinstance(got, str) and got in errno.errorcode.values()
            assert not is_error or getattr(errno, got) in _OF_A_RACE, f"{self.name} got {got} for {step}"

    def barrier(self):
        assert not (lost := self.node and self.node.barrier().lost), lost

    def play(self, way, name, turns=range(TURNS)):
        self._dice.seed(f"{SEED} {self.name} {name}")
        for _ in turns:
            with way(self):
                self.take_turn()
            self.peek()
            if self.name == "home":  # or it would have had all its turns before a job has had two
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


WAYS = {"mkdir": by_mkdir, "O_EXCL": by_exclusive_open, "flock": by_flock}


def plant(top):
    """Make a tree or a model, with one large directory."""
    (many := Path(top, "many")).mkdir(parents=True)
    for number in range(_MANY):
        (many / str(number)).touch()


def _main(name, tree, model, way="", end=""):
    player = Player(name, tree, model, ALL_STEPS)
    if way:
        print("playing", flush=True)
        player.play(WAYS[way], way, iter(Path(end).exists, True))
    else:
        player.take_turn()


if __name__ == "__main__":
    _main(*sys.argv[1:])
