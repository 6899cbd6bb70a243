"""omview uses nothing that a Python of conda or uv lacks, unless it adds that itself."""

import ast
import importlib
import os
import subprocess
import sys

import pytest

from omcore.common import missing_calls
from omcore.host.linux import syscalls
from tests.support.python_builds import ALL_HAVE, SOME_LACK, removal
from tests.support.sources import ROOT, TREES

SPELLINGS = {name: name for name in ALL_HAVE} | {"posix": "os", "_signal": "signal", "_socket": "socket"}
WITHOUT_ADDITIONS = ("omcore/setup/remote/installer.py",)
"""Programs that start neither by importing `omcore` nor in `standalone.py`."""
HARMLESS = {
    "omcore/capture/compare/descriptors.py": ["socket.(computed)"],  # old options, listed beside the call
    "omcore/cluster/transport/curve_sockets.py": [
        "socket.monitor",
        "socket.setsockopt",
    ],  # of a variable with that name
}
STARTS = {
    "package": "import omcore",
    "standalone": "import runpy; runpy.run_path('omcore/standalone.py')['load_package']()",
}
CALLS = """
import os, signal
print(os.readlink(f"/proc/self/fd/{os.memfd_create('some')}"), flush=True)
try:
    os.pidfd_open(2**30)
except ProcessLookupError:
    signal.pidfd_send_signal(os.pidfd_open(os.getpid()), signal.SIGTERM)
"""


def used(tree):
    """Yield the names that a file takes from the modules whose contents depend on the build."""
    nodes = list(ast.walk(tree))
    imported = [alias for node in nodes if isinstance(node, ast.Import) for alias in node.names]
    modules = {one.asname or one.name: SPELLINGS[one.name] for one in imported if one.name in SPELLINGS}
    for node in nodes:
        match node:
            case ast.ImportFrom(module=module, names=names) if module in SPELLINGS:
                yield from ((SPELLINGS[module], alias.name) for alias in names)
            case ast.Attribute(value=ast.Name(id=module), attr=name) if module in modules:
                yield modules[module], name
            case ast.Call(func=ast.Name(id="getattr"), args=[ast.Name(id=module), _]) if module in modules:
                yield modules[module], "(computed)"
            case ast.Call(func=ast.Attribute(attr="posix_spawn" | "posix_spawnp"), keywords=words):
                yield from (("os", "posix_spawn(setsid)") for word in words if word.arg == "setsid")


def unknown(tree, *lists):
    known = {(module, name) for one in lists for module, names in one.items() for name in names.split()}
    return sorted(f"{module}.{name}" for module, name in set(used(tree)) - known)


def python(program):
    return subprocess.run([sys.executable, "-c", program], cwd=ROOT, capture_output=True, text=True, check=False)


def test_every_name_is_in_all_builds_or_is_added():
    found = {path: names for path, tree in TREES.items() if (names := unknown(tree, ALL_HAVE, SOME_LACK))}
    assert found == HARMLESS, "see tests/support/python_builds.py"


@pytest.mark.parametrize(
    "line",
    [
        "import os; os.copy_file_range",
        "import _socket as s; s.TCP_NOTSENT_LOWAT",
        "from posix import P_PIDFD",
        "import mmap; getattr(mmap, name)",
        "import os; os.posix_spawn(a, b, c, setsid=True)",
    ],
)
def test_a_new_name_is_noticed(line):
    assert unknown(ast.parse(line), ALL_HAVE, SOME_LACK)


@pytest.mark.parametrize("path", WITHOUT_ADDITIONS)
def test_programs_that_get_no_additions_need_none(path):
    assert unknown(TREES[path], ALL_HAVE) == []


@pytest.mark.parametrize("start", STARTS)
@pytest.mark.parametrize("kept", [(), ("pidfd_open", "memfd_create", "pidfd_send_signal")], ids=["old", "with calls"])
def test_all_are_added_in_each_kind_of_process(start, kept):
    names = [f"{module}.{name}" for module, text in SOME_LACK.items() for name in text.split()]
    done = python(f"{removal(*kept)}{STARTS[start]}\nimport fcntl, os, signal\n{', '.join(names)}\n{CALLS}")
    assert (done.stdout, done.returncode) == ("/memfd:some (deleted)\n", -15), done.stderr


def test_the_constants_have_the_values_of_a_build_that_has_them():
    for module, constants in missing_calls.CONSTANTS.items():
        built = importlib.import_module("posix") if module is os else module
        assert {name: getattr(built, name, value) for name, value in constants.items()} == constants


@pytest.mark.parametrize("forbidden", [False, True])
def test_a_range_of_descriptors_is_closed_however_wide_it_is(forbidden):
    done = python(f"""
import os
from omcore.host.linux import syscalls
syscalls.NATIVE["close_range"] = {-1 if forbidden else syscalls.NATIVE["close_range"]}
for number in (20, 21, 22, 30, 31):
    os.dup2(1, number)
for low, high in ((20, 20), (21, 22), (31, 2**31 - 1)):
    syscalls.close_range(low, high)
print(*[name for name in os.listdir("/proc/self/fd") if int(name) >= 20])
""")
    assert done.stdout == "20 22 30\n", done.stderr
