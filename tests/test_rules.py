"""The house rules that a machine can check: what imports what, and what is never called."""

from __future__ import annotations

import ast
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator

import pytest

from tests.support.sources import ROOT, SOURCES, TREES

HEAVY = ("textual", "rich", "plotext", "zmq", "cryptography", "psutil", "zeroconf", "pysequoia")

OWNERS = {
    "zmq": ("omcore/cluster/transport/", "omcore/keys/"),
    "cryptography": (
        "omcore/cluster/transport/",
        "omcore/transfer/",
        "omcore/keys/",
        "omcore/files/home_channel.py",
    ),
    "pysequoia": ("omcore/setup/local/criu/signature.py",),
    "psutil": ("omcore/host/sensors/",),
    "zeroconf": ("omcore/cluster/discovery/",),
    "textual": ("omview/",),
    "rich": ("omview/",),
    "plotext": ("omview/",),
    "click": ("omview/cli/",),
    "mfusepy": ("omview/cli/classic/proc.py", "omcore/setup/lab/cached_view.py"),
    "platformdirs": (),
}
FRONT_END_MAY = tuple(
    f"omcore.{name}."
    for name in """__version__ FULL_VERSION client config errors language requests setup types protocol simulator
    common.audit common.paths common.releases common.remedies common.ssh common.startup common.stored common.text
    common.engine_socket engine.agentless engine.allocation_engine engine.launch engine.replace_engine
    common.batch_steps common.bulk common.exit_status common.fingerprint common.raw_text
    host.linux host.processor users adoption.yama""".split()
)
BANNED_MODULES = {"pickle", "marshal", "shelve", "dill", "cloudpickle"}
BANNED_CALLS = {"eval", "exec", "recv_pyobj", "send_pyobj", "system", "popen", "getoutput", "getstatusoutput"}


def imports(tree: ast.AST) -> Iterator[str]:
    """Every module that is imported anywhere in the file, also inside functions."""
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom) and node.module and not node.level:
            if node.module.startswith(("omcore", "omview")):
                yield from (f"{node.module}.{alias.name}" for alias in node.names)
            else:
                yield node.module


def banned(tree: ast.AST) -> list[str]:
    """What the file does that nobody may: turn foreign bytes into code, or give a line to a shell."""
    found = [name for name in imports(tree) if name.split(".")[0] in BANNED_MODULES]
    for node in ast.walk(tree):
        if not isinstance(node, ast.Call):
            continue
        called = node.func
        if isinstance(called, ast.Name) and called.id in BANNED_CALLS & {"eval", "exec"}:
            found.append(called.id)
        if isinstance(called, ast.Attribute) and called.attr in BANNED_CALLS - {"eval", "exec"}:
            found.append(called.attr)
        for word in node.keywords:
            if word.arg == "shell" and not (isinstance(word.value, ast.Constant) and word.value.value is False):
                found.append("shell=True")
    return found


def loaded_by(script):
    words = [sys.executable, "-c", f"{script}; import sys; print(*sys.modules)"]
    return set(subprocess.check_output(words, cwd=ROOT, text=True).split())


@pytest.mark.parametrize("module", ["omcore.client", "omview.cli.root", "omview.cli.listing", "omview.cli.migrate"])
def test_what_a_listing_needs_loads_nothing_heavy(module: str) -> None:
    assert loaded_by(f"import {module}") & {module, *HEAVY} == {module}


def test_the_app_and_its_engine_start_without_what_the_first_picture_does_not_need() -> None:
    """As `omview` alone does it: each of these was a fiftieth of the start."""
    script = "from omcore.common import startup; startup.without_tls(); import omview.cli.errors, omview.cli.open_app"
    assert not loaded_by(f"{script}, omview.app, omcore.engine.node.node") & {"click", "plotext", "ssl"}


def test_squeue_starts_without_backports() -> None:
    script = "from omcore.common import startup; startup.without_backports(); import omview.cli.slurm.squeue"
    assert loaded_by(script) & {"msgspec", "typing_extensions", "inspect"} == {"msgspec"}


def test_an_engine_does_not_load_what_only_the_doctor_needs() -> None:
    assert "importlib.metadata" not in loaded_by("import omview.cli.serve, omcore.engine.node.node")


def test_a_listing_starts_without_openssl() -> None:
    """It is a fifth of what asyncio costs, and hashlib would load it again."""
    loaded = loaded_by("from omview.cli.root import root; root.get_command(None, 'nodes')")
    assert loaded & {"asyncio", "ssl", "_ssl", "hashlib"} == {"asyncio"}


def test_each_library_is_imported_by_its_owner_only() -> None:
    for path, tree in TREES.items():
        for name in imports(tree):
            owners = OWNERS.get(name.split(".")[0])
            assert owners is None or path.startswith(owners), f"{path}: {name} belongs to {owners}"


def test_front_ends_import_of_the_engine_only_what_is_meant_for_them() -> None:
    for path, tree in TREES.items():
        for name in imports(tree) if path.startswith("omview/") else ():
            if name.startswith("omcore."):
                assert f"{name}.".startswith(FRONT_END_MAY), f"{path}: {name} is the engine's inside"


def test_values_are_structs_and_dataclasses_are_left_to_textuals_messages() -> None:
    users = [path for path, tree in TREES.items() if "dataclasses" in imports(tree)]
    assert users == ["omcore/types/changed_copy.py", "omview/feed.py"]


def test_a_long_call_names_its_arguments() -> None:
    """Except where they have no names: in a binary layout, a system call, a command line or a list of equals."""
    nameless = r".*pack|(agent\.|holding\.have_it_|_)?call|_fails|_map_at|self\._systemctl|asked"
    lists = r"tick_each|x86_64_calls|_any|self\.answers\.add"
    long_calls = [
        f"{path}:{node.lineno}"
        for path, tree in TREES.items()
        for node in ast.walk(tree)
        if isinstance(node, ast.Call) and len(node.args) >= 7
        if not re.fullmatch(f"{nameless}|{lists}", ast.unparse(node.func))
    ]
    assert long_calls == []


def test_nothing_turns_foreign_bytes_into_code() -> None:
    assert {path: banned(tree) for path, tree in TREES.items() if banned(tree)} == {}


@pytest.mark.parametrize(
    "line",
    [
        "import pickle",
        "from marshal import loads",
        "import shelve as s",
        "eval(text)",
        "exec(text)",
        "socket.recv_pyobj()",
        "subprocess.run(text, shell=True)",
        "subprocess.run(text, shell=flag)",
        "os.system(text)",
    ],
)
def test_the_ban_catches_what_it_bans(line: str) -> None:  # attack case 44
    assert banned(ast.parse(line))


def test_the_ban_lets_the_rest_pass() -> None:
    assert banned(ast.parse("subprocess.run(words, shell=False); os.execve(p, a, e); re.compile(x)")) == []


def test_the_files_of_proc_have_one_parser() -> None:
    may = {
        "omcore/host/linux/procfs.py",
        "omcore/common/paths.py",  # lies below `linux` in the layers
        "omcore/capture/kinds/proc_view/stat_files.py",  # passes the text on
        "omcore/shim/trapped/distant.py",  # polls for a change, and reads nothing
        *(
            "omcore/host/linux/proc.py",
            "omcore/host/sensors/process_scan.py",
            "omcore/preflight/shared_memory.py",
        ),  # for speed
    }
    reads = re.compile(r'(?:open|Path)\(f?"/proc/[^"]+/(?:stat|status|maps|smaps|mountinfo|fdinfo/[^"]+)"')
    assert [path for path in TREES if path not in may and reads.search((ROOT / path).read_text())] == []


def test_user_and_group_ids_are_changed_in_one_place() -> None:
    changes = re.compile(r"set(?:e|re|res|fs)?[ug]id|(?:set|init)groups")
    names = {
        (path, node.attr if isinstance(node, ast.Attribute) else node.name)
        for path, tree in TREES.items()
        for node in ast.walk(tree)
        if isinstance(node, (ast.Attribute, ast.alias))
    }
    assert {path for path, name in names if changes.fullmatch(name)} == {"omcore/common/credentials.py"}


def test_every_file_that_the_docs_name_exists() -> None:
    for page in (ROOT / "README.md", *ROOT.glob("docs/**/*.md")):
        for name in re.findall(r"`((?:omcore|omview|tests|tools)/[\w./-]*)`", page.read_text()):
            assert (ROOT / name).exists(), f"{page.name}: {name}"


def test_the_client_promises_just_this() -> None:
    import omcore.client

    assert sorted(omcore.client.__all__) == ["Client", "SocketClient", "Stream", "connect"]
    for name in omcore.client.__all__:
        assert getattr(omcore.client, name).__doc__, name


def test_no_path_of_a_developers_machine_is_written_down() -> None:
    here = (str(ROOT) + "/", "/work/" + "main", "/tmp/" + "om/")
    for path in [
        *SOURCES,
        *ROOT.glob("tests/**/*.py"),
        *ROOT.glob("tools/**/*.py"),
        *ROOT.glob("tools/**/*.sh"),
        ROOT / "Makefile",
        ROOT / "README.md",
    ]:
        text = path.read_text(errors="replace") if path.is_file() else ""
        assert not [place for place in here if place in text], path


@pytest.mark.skipif(not shutil.which("make"), reason="no make")
@pytest.mark.parametrize("target", ["test-generated", "test-suites", "test-files"])
def test_make_names_an_account_only_if_asked(target):
    def command(*words):
        return subprocess.check_output(["make", "-n", target, *words], cwd=ROOT, text=True).splitlines()[-1]

    assert "--user" not in command()
    assert "--user games" in command("AS=games")
