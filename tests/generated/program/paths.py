"""Operations on names: in a directory in /tmp ("tmp/...") and in one that all nodes share ("work/...")."""

import os
import stat

from tests.generated.program.table import DATA, PAGE, Makes, Uses, attempt, digest, operation, pattern

PLACE = ("tmp", "work")
SIZES = (10, 10, 3 * PAGE + 5)
TIMES = ("now", 1, 1)
"""Archives that are made to be reproducible give all their files one time."""
MODES = ("600", "644", "755", "700", "500", "444", "1777", "200")
NEW, OLD = Makes("path"), Uses("path")

roots = {}


def located(path):
    place, _, rest = path.partition("/")
    return os.path.join(roots[place], rest)


def remove_tree(path):
    if os.path.isdir(path) and not os.path.islink(path):
        os.chmod(path, 0o700)
        for name in os.listdir(path):
            remove_tree(os.path.join(path, name))
        os.rmdir(path)
    elif os.path.lexists(path):
        os.unlink(path)


def fill(path, flags, data, size, time):
    fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_NONBLOCK | flags, 0o666)
    try:
        os.write(fd, pattern(data, size))
        if time != "now":
            os.utime(fd, (time, time))
    finally:
        os.close(fd)


def content(path):
    fd = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
    try:
        return digest(os.read(fd, 1 << 20))
    finally:
        os.close(fd)


def attributes(path):
    names = sorted(name for name in os.listxattr(path) if name.startswith("user."))
    return [f"{name}={os.getxattr(path, name).hex()}" for name in names]


def described(directory, label):
    """All that is below a directory, as pairs of a key and a value."""
    names = attempt(os.listdir, directory)
    if isinstance(names, str):
        yield f"file {label} list", names
        return
    for name in sorted(names):
        path, key = os.path.join(directory, name), f"{label}/{name}"
        found = attempt(os.lstat, path)
        if isinstance(found, str):
            yield f"file {key} kind", found
            continue
        yield f"file {key} kind", stat.filemode(found.st_mode)[0]
        yield f"file {key} mode", oct(stat.S_IMODE(found.st_mode))
        if stat.S_ISLNK(found.st_mode):
            yield f"file {key} target", os.readlink(path)
        elif stat.S_ISDIR(found.st_mode):
            yield f"file {key} attributes", attempt(attributes, path)
            yield from described(path, key)
        elif stat.S_ISREG(found.st_mode) and not name.endswith(".mutex"):  # a mutex holds addresses and a PID
            yield f"file {key} attributes", attempt(attributes, path)
            yield f"file {key} content", attempt(content, path)
            yield f"file {key} links", found.st_nlink
            if label.startswith("tmp"):  # on a disk, writeback decides when a store into a mapping sets the time
                yield f"file {key} time", found.st_mtime if found.st_mtime < 1000 else "recent"


@operation("names inputs", NEW, DATA, SIZES, TIMES, weight=5, traits="blind")
def put(path, data, size, time):
    """Put a new file in the place of whatever has the name."""
    new = located(path.partition("/")[0] + "/new")
    fill(new, os.O_TRUNC, data, size, time)
    if os.path.isdir(located(path)):
        attempt(remove_tree, located(path))
    if attempt(os.rename, new, located(path)):
        os.unlink(new)


@operation("names inputs", OLD, traits="blind")
def remove(path):
    attempt(remove_tree, located(path))


@operation("names", OLD, DATA, SIZES, TIMES, ("over", "over", "anew", "append"), weight=3, traits="disk")
def write_file(path, data, size, time, how):
    fill(located(path), {"over": 0, "anew": os.O_TRUNC, "append": os.O_APPEND}[how], data, size, time)


@operation("names", Makes("path", "directory"), weight=3, traits="disk")
def directory(path):
    """Put a directory in the place of whatever has the name."""
    remove_tree(located(path))
    os.mkdir(located(path))


@operation("names", NEW, ("a", "b", "c"), traits="disk")
def symlink(path, target):
    remove_tree(located(path))
    os.symlink(target, located(path))


@operation("names pipes", NEW, weight=1, traits="disk")
def named_pipe(path):
    os.mkfifo(located(path))


@operation("names", OLD, NEW, weight=3, traits="disk")
def rename(path, to):
    os.rename(located(path), located(to))


@operation("names", OLD, NEW, traits="disk")
def link(path, to):
    os.link(located(path), located(to), follow_symlinks=False)


@operation("names files mappings", OLD, traits="disk")
def unlink(path):
    os.unlink(located(path))


@operation("names", OLD, MODES, weight=3, traits="disk")
def chmod(path, mode):
    os.chmod(located(path), int(str(mode), 8))


@operation("names", OLD, ("x", "y"), (0, *DATA), traits="disk")
def attribute(path, name, data):
    if data:
        os.setxattr(located(path), f"user.{name}", pattern(data, 4))
    else:
        os.removexattr(located(path), f"user.{name}")


@operation("names", OLD, weight=1, traits="disk holds")
def chdir(path):
    os.chdir(located(path))


@operation("names", PLACE, traits="disk")
def list_(place):
    return dict(described(roots[place], place))


@operation("start", traits="disk")
def read_argument():
    """Read a file in /tmp that is older than the program, and that its command names."""
    return content(roots["argument"])
