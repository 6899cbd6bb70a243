"""The table of operations, and what they all use."""

import ctypes
import errno
import os
import zlib
from collections import namedtuple

PAGE = os.sysconf("SC_PAGESIZE")
DATA = tuple(range(1, 10))

Makes = namedtuple("Makes", "sort kind", defaults=[""])
"""An argument that names a new object.  Sorts: fd, page, path, child, mutex, key, timer, wait."""
Uses = namedtuple("Uses", "sort kinds", defaults=[""])
"""An argument that names an object that an earlier operation made, of one of these kinds."""
Operation = namedtuple("Operation", "run topics arguments weight traits")

OPERATIONS = {}
LOOKS = []
"""Functions that describe the process and change nothing."""
LAST_LOOKS = []
"""Functions that learn more by using things up: for the end."""
AFTER_FORK = []
"""Functions for a new child; their argument says whether it drops all that it inherited."""

libc = ctypes.CDLL(None, use_errno=True)


def operation(topics, *arguments, weight=2, traits=""):
    """Declare an operation.  An argument is a tuple of choices, a `Makes` or a `Uses`.

    Traits: "disk" reads or changes names or metadata of files; "blind" does so, but has the same effect and answer
    when it is repeated; "holds" keeps the file that it names; "thread" may run in a second thread; "family" sees or
    signals processes other than its own children; "trapped" does so by calls that are trapped for a part.
    """

    def declare(function):
        name = function.__name__.rstrip("_")
        assert name not in OPERATIONS, name
        OPERATIONS[name] = Operation(function, topics.split(), arguments, weight, traits.split())
        return function

    return declare


def member(functions):
    def add(function):
        functions.append(function)
        return function

    return add


def call(name, *arguments):
    """Call the C library; raises OSError."""
    function = getattr(libc, name)
    function.restype = ctypes.c_long if name in ("mmap", "mremap", "syscall") else ctypes.c_int
    result = function(*(ctypes.c_long(one) if isinstance(one, int) else one for one in arguments))
    if result == -1:
        raise OSError(ctypes.get_errno(), name)
    return result


def attempt(function, *arguments):
    """The result, or the name of the error."""
    try:
        return function(*arguments)
    except OSError as error:
        return errno.errorcode[error.errno]


def pattern(number, size):
    """Bytes without zeros that differ from page to page."""
    unit = bytes((number * 37 + at) % 255 + 1 for at in range(251))
    return (unit * (size // 251 + 1))[:size]


def digest(data):
    return f"{len(data)} bytes, {data.count(0)} zeros, crc {zlib.crc32(data):08x}"


def text_of(path):
    with open(path, "rb") as file:
        return file.read().decode()
