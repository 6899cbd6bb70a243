"""Random operations on a tree in /tmp, while the job that makes them moves; a plain run makes the same on another tree.

`python -m tests.support.scenes.scratchtrees 3-7` runs these seeds.  With `tree DIRECTORY SEED` this file is the job.
"""

from __future__ import annotations

import ast
import hashlib
import mmap
import os
import random
import stat
import struct
import sys

NAMES = ("a", "b", "c", "d", "a.home", "with space", "new\nline", "-\\\udcff", "é" * 127, "gone (deleted)")
MODES = (0, 0o100, 0o200, 0o400, 0o500, 0o555, 0o600, 0o644, 0o700, 0o755, 0o1777)
ACCESS, DEFAULT = "system.posix_acl_access", "system.posix_acl_default"


def acl(rights):
    """One with an entry for the user, who is the only one that every pod knows."""
    rows = ((1, 7, -1), (2, rights, os.getuid()), (4, 5, -1), (16, 7, -1), (32, 0, -1))
    return struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *row) for row in rows)


def snapshot(top):
    """Everything about a tree, by relative path.  What may not be read is opened up for a moment."""
    found, inodes, waiting, locked = {}, {}, ["."], []
    while waiting:
        path = os.path.join(top, name := waiting.pop())
        info = os.lstat(path)
        row = found[name] = {"mode": oct(info.st_mode), "owner": (info.st_uid, info.st_gid), "time": info.st_mtime_ns}
        row["first name"] = inodes.setdefault(info.st_ino, name)
        if stat.S_ISLNK(info.st_mode):
            row["target"] = os.readlink(path)
            continue
        acls = {key: os.getxattr(path, key) for key in os.listxattr(path) if key in (ACCESS, DEFAULT)}
        if info.st_mode & 0o500 != 0o500:
            os.chmod(path, info.st_mode | 0o500)
            locked.append((path, info.st_mode))
        row["attributes"] = {key: os.getxattr(path, key) for key in os.listxattr(path) if key[:5] == "user."} | acls
        if stat.S_ISDIR(info.st_mode):
            waiting += [f"{name}/{below}" for below in sorted(os.listdir(path))]
            continue
        if stat.S_ISREG(info.st_mode):
            with open(path, "rb") as file:
                row["content"] = info.st_size, hashlib.sha1(file.read()).hexdigest()
            row["sparse"] = info.st_size < 1 << 20 or info.st_blocks * 512 < info.st_size // 2
        if locked and locked[-1][0] == path:
            os.chmod(*locked.pop())
    for path, mode in reversed(locked):
        os.chmod(path, mode)
    return found


def clear(path):
    if os.path.isdir(path) and not os.path.islink(path):
        os.chmod(path, 0o700)
        for name in os.listdir(path):
            clear(f"{path}/{name}")
        os.rmdir(path)
    elif os.path.lexists(path):
        os.unlink(path)


def write(path, data, at=0, flags=0):
    fd = os.open(path, os.O_RDWR | os.O_NOFOLLOW | flags, 0o644)
    try:
        os.pwrite(fd, data, at)
    finally:
        os.close(fd)


def keeping_time(path, change):
    before = os.lstat(path)
    change()
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns), follow_symlinks=False)


def through_a_mapping(path, data):
    with open(path, "r+b") as file, mmap.mmap(file.fileno(), 0) as memory:
        memory[0] = memory[0] ^ data[0] | 1


def unshare(path):
    """The same content, mode and time in another inode."""
    mode = os.lstat(path).st_mode
    with open(path, "rb") as file:
        data = file.read(4096)
    os.unlink(path)
    write(path, data, flags=os.O_CREAT)
    os.chmod(path, mode)


def operate(top, chance):
    """Make one random change; returns what it was, and how it went."""
    tree = sorted((name, int(row["mode"], 8)) for name, row in snapshot(top).items())

    def one(fits):
        return os.path.join(top, chance.choice([name for name, mode in tree if fits(mode) and name != "."] or ["a"]))

    anything, file, directory = one(bool), one(stat.S_ISREG), one(stat.S_ISDIR)
    real = chance.choice((file, directory))
    new = f"{chance.choice((top, directory))}/{chance.choice(NAMES)}"
    data, mode, number = chance.randbytes(chance.choice((1, 5, 70_000))), chance.choice(MODES), chance.randrange(8)
    makers = {
        "file": lambda path: write(path, data, flags=os.O_CREAT),
        "directory": lambda path: (os.mkdir(path), write(f"{path}/a", data, flags=os.O_CREAT)),
        "link": lambda path: os.symlink(f"nowhere{number}", path),
        "pipe": os.mkfifo,
        "socket": lambda path: os.mknod(path, stat.S_IFSOCK | 0o600),
        "hard link": lambda path: os.link(anything if number < 2 else file, path, follow_symlinks=False),
    }
    kind = chance.choice(("file", "directory", "hard link", *makers))
    operations = {
        f"make a {kind}": lambda: makers[kind](new),
        f"add a {kind}": lambda: makers[kind](f"{new[:-1]}{number}"),
        f"make another {kind}": lambda: makers[kind](f"{top}/{number}"),
        f"turn into a {kind}": lambda: (clear(anything), makers[kind](anything)),
        "delete": lambda: clear(anything),
        "rename": lambda: os.rename(anything, new),
        "rename and link": lambda: (os.rename(directory, new), os.symlink("nowhere", directory)),
        "swap": lambda: (os.rename(file, f"{top}/t"), os.rename(anything, file), os.rename(f"{top}/t", anything)),
        "write": lambda: write(file, data, number * 1000),
        "write in secret": lambda: keeping_time(file, lambda: write(file, data[:1])),
        "write through a mapping": lambda: through_a_mapping(file, data),
        "write after a hole": lambda: write(file, data[:5], (2 << 20) + number * 4097),
        "truncate": lambda: os.truncate(file, number * number << 16),
        "copy over itself": lambda: keeping_time(file, lambda: unshare(file)),
        "chmod": lambda: os.chmod(real, mode),
        "open up": lambda: os.chmod(real, 0o2755 if real == directory and os.path.isdir(real) else 0o755),
        "chown": lambda: os.lchown(anything, *((number, 7 - number) if os.getuid() == 0 else (-1, -1))),
        "set the time": lambda: os.utime(anything, ns=(1, (number - 1) * 10**17 + 7), follow_symlinks=False),
        "set an attribute": lambda: os.setxattr(real, f"user.{number % 2}", data[:number]),
        "remove an attribute": lambda: os.removexattr(real, f"user.{number % 2}"),
        "set an ACL": lambda: os.setxattr(real, ACCESS, acl(number)),
        "set a default ACL": lambda: os.setxattr(directory, DEFAULT, acl(number)),
        "remove an ACL": lambda: os.removexattr(real, chance.choice((ACCESS, DEFAULT))),
    }
    what = chance.choice(sorted(operations))
    try:
        operations[what]()
    except OSError, ValueError:
        return f"{what} failed"
    return what


def serve(top, seed):
    """For each line, make that many changes and print the tree."""
    chance = random.Random(seed)
    os.umask(0o022)
    for line in sys.stdin:
        done = [operate(top, chance) for _ in range(int(line))]
        print(ascii((done, snapshot(top))), flush=True)


def compare(found, wanted, story, but=()):
    wrong = {
        (name, key): (found.get(name, {}).get(key), wanted.get(name, {}).get(key))
        for name in found.keys() | wanted.keys()
        for key in found.get(name, {}).keys() | wanted.get(name, {}).keys()
        if key not in but and found.get(name, {}).get(key) != wanted.get(name, {}).get(key)
    }
    assert not wrong, f"(found, wanted): {sorted(wrong.items())[:8]!a} after {story}"


async def travel(seed):
    """A job's tree must be the same after each move and at its end, and the same as that of a plain run."""
    import shutil
    import tempfile

    from omcore.capture.temp_files.places import bring
    from omcore.shim.protocol import Scratch
    from tests.support.pods.kit import PYTHON, home

    top, plain = (tempfile.mkdtemp(dir="/tmp", prefix="om-tree-") for _ in range(2))
    chance, plainly, story = random.Random(-seed), random.Random(seed), [f"seed {seed}"]
    away, umask = ("/tmp",), os.umask(0o022)

    async def change(count):
        before = len(job.sink.out())
        job.type(b"%d\n" % count)
        await job.sink.until(lambda: job.sink.out()[before:].endswith(b"\n") or job.sink.ended)
        assert not job.sink.ended, job.sink.out("err")
        done, tree = ast.literal_eval(job.sink.out()[before:].decode())
        story.extend(done)
        assert done == [operate(plain, plainly) for _ in range(count)], story
        compare(tree, snapshot(plain), story, but=("time", "sparse"))
        return tree

    async def move(apart, commit):
        story.append(f"MOVE to {apart}, commit={commit}")
        here.apart = apart
        other, images = await here.pod(job.sink if commit else lambda _: None), here.images()
        # Nothing else in /tmp is newer than this: the tree goes because the command names it.
        await job.pod.dump(images, 60, scratch=Scratch(apart, 1 << 62))
        await other.restore(images, 60)
        assert other.told == (), story
        await (job.pod if commit else other).retire()
        await (job.go_on(other) if commit else job.pod.undo())
        shutil.rmtree(images)

    try:
        async with home() as here:
            job = await here.start([PYTHON, "-S", __file__, "tree", top, str(seed)])
            tree = await change(60)
            between = [(chance.choice((away, ())), chance.random() < 0.6) for _ in range(3)]
            for apart, commit in ((away, True), *between, (away, True)):
                await move(apart, commit)
                compare(await change(0), tree, story)
                if not apart:
                    compare(snapshot(top), tree, story)
                tree = await change(chance.choice((3, 15, 40)))
            job.eof()
            assert await job.sink.status() == 0
            await job.pod.bring(images := here.images())
            fd = os.open(images, os.O_RDONLY)
            for _ in range(2):  # the answer may be lost, and then the files come again
                assert bring(fd) == ([], ""), story
                compare(snapshot(top), tree, [*story, "END"])
            os.close(fd)
    finally:
        os.umask(umask)
        clear(top)
        clear(plain)


if __name__ == "__main__":
    if sys.argv[1] == "tree":
        serve(sys.argv[2], int(sys.argv[3]))
    else:
        import asyncio

        first, _, last = sys.argv[1].partition("-")
        for number in range(int(first), int(last or first) + 1):
            asyncio.run(travel(number))
