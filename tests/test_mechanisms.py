"""Each low-level mechanism has one place.  A failure names a file that should use that place instead."""

import re
from pathlib import Path

ROOT = Path(__file__).parent.parent


def assert_only_in(pattern: str, *places: str) -> None:
    """Assert that the pattern occurs in each of these files or folders, and nowhere else in the product."""
    sources = (*ROOT.glob("omcore/**/*.py"), *ROOT.glob("omview/**/*.py"))
    found = [str(path.relative_to(ROOT)) for path in sources if re.search(pattern, path.read_text())]
    assert [path for path in found if not path.startswith(places)] == []
    assert [place for place in places if not any(path.startswith(place) for path in found)] == [], "no longer needed"


def test_running_threads_are_held_by_thread_hold() -> None:
    assert_only_in(
        r"ptrace\.hold\(|ptrace import .*\bhold\b",
        "omcore/host/linux/thread_hold.py",
        "omcore/capture/",  # attaches to threads of processes that are already stopped
        "omcore/forwarding/restarts.py",  # attaches to one thread that waits in a forwarded call
        "omcore/shim/trapped/waiting_calls.py",  # likewise, in a trapped call
    )
    assert_only_in(
        r"\bSEIZE\b|0x4206|libc\.ptrace\(",
        "omcore/host/linux/ptrace.py",
        "omcore/capture/kinds/signals/stop_reports.py",  # reads a wait status and stops nothing
        "omcore/shim/trapped/debugged.py",  # recognises the request of a debugger
        "omview/batch/script_hold.py",  # intercepts the signals of a shell that keeps running
    )


def test_files_are_replaced_by_replace_file() -> None:
    assert_only_in(
        r"\bos\.replace\(|\.replace\([\w./ ]+\)",  # str.replace takes two arguments
        "omcore/common/stored.py",
        "omcore/keys/",  # secrets have stricter rules, and the vault streams large images
        "omcore/checkpoints/saved/",  # renames finished files
        "omview/batch/directory.py",  # renames a finished file
        "omview/batch/transcript.py",  # keeps writing to the new file
        "omcore/common/apparmor.py",  # renames a program after trying it
        "omcore/common/audit.py",  # rotates logs
        "omcore/shim/",  # cannot import msgspec, which stored.py needs
        "omview/cli/slurm/step_table.py",  # nor can srun, which must start fast
        "omcore/setup/local/systemd.py",  # hosts that share a home directory need different temporary names
        "omcore/setup/remote/installer.py",  # switches a symbolic link
    )


def test_the_c_library_is_loaded_once() -> None:
    assert_only_in(
        r"\b(CDLL|PyDLL|cdll)\b",
        "omcore/common/libc.py",
    )


def test_control_groups_are_located_in_one_module() -> None:
    assert_only_in(
        r'"cgroup2"|"0::',
        "omcore/host/linux/cgroups.py",
    )


def test_kcmp_is_called_in_one_module() -> None:
    assert_only_in(r'KCMP|"x86_64": 312', "omcore/host/linux/kcmp.py")


def test_the_count_of_a_write_at_an_offset_is_not_ignored() -> None:
    """A full disk cuts a write short without an error; `omcore.common.writing.write_all` handles that."""
    assert_only_in(
        r"\n +os\.(pwritev?|sendfile|copy_file_range)\(",
        "omcore/shim/namespaces.py",  # a single byte
        "omcore/capture/pod_processes.py",  # a process's memory
        "omcore/shim/ahead/skipping.py",  # a process's memory
        "omview/cli/classic/testload.py",  # only generates load
    )
