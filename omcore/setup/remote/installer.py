"""Runs on a machine that may not have omview yet: one file, sent as text, standard library only.

It reports what it found in lines of JSON, and executes requests: install the wheels that come next, or become `omview
seat`. Each release has a directory with a virtual environment, named after its code.  The last step of an installation
writes a mark; a directory without it is left over from a failure, and is deleted by the next attempt.
Machines that share a home may need different releases, so ~/.local/bin/omview leads to a launcher that picks one.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import hashlib
import importlib.util
import json
import os
import platform
import re
import shutil
import subprocess
import sys
import sysconfig
import zipfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any, BinaryIO

SAYS = "omview-there "
MARK = "complete"
NEEDS_BYTES = 150 * 1024 * 1024  # a release with its dependencies is 80 MB, and pip wants room to unpack
MAX_LINE = 64 * 1024
MAX_WHEEL_BYTES = 100 * 1024 * 1024
PIP_S = 600
LOOK_S = 60
WHEEL = re.compile(r"[A-Za-z0-9_.+!-]{1,200}\.whl")
IMPRINT = re.compile(r"[0-9a-f]{32}")
RESTRICTION = Path("/proc/sys/kernel/apparmor_restrict_unprivileged_userns")
PIP = ("install", "-q", "--no-input", "--disable-pip-version-check", "--only-binary", ":all:", "--retries", "1")
RUNS_HERE = (
    "import importlib.util, omview.__main__; "
    "[__import__(name) for name in ('msgspec', 'zmq', 'psutil', 'cryptography.x509') "
    "if importlib.util.find_spec(name.split('.')[0])]"
)
"""Fails in an environment that was made for another Python, architecture or C library."""
LAUNCHER = r"""
# Starts the omview that runs on this machine: `other`, such as one of pipx, or else the newest release that does.
# Trying them takes a while, so each machine notes its choice until omview or that Python changes.
read -r omview_id 2>/dev/null </etc/machine-id
read -r omview_host </proc/sys/kernel/hostname
omview_note=$omview_data/launcher/hosts/$omview_id-$omview_host
{ read -r omview_seen && read -r omview_env && read -r omview_python; } 2>/dev/null <"$omview_note" &&
    [ "$omview_seen" = "$omview_newest" ] && [ "$omview_env/bin/python" -ef "$omview_python" ] &&
    [ "$omview_note" -nt "$omview_env/pyvenv.cfg" ] && exec "$omview_env/bin/python" "$0" "$@"
omview_env=$(
    PATH=$PATH:/usr/bin:/bin
    { readlink "$omview_data/launcher/other"; ls -td "$omview_data"/releases/*/complete; } 2>/dev/null |
    while read -r place; do
        place=${place%/complete}
        "$place/bin/python" -I -c "$omview_test" </dev/null >/dev/null 2>&1 || continue
        { printf '%s\n' "$omview_newest" "$place"; readlink -f "$place/bin/python"; } 2>/dev/null >"$omview_note"
        printf %s "$place"
        break
    done
)
[ -n "$omview_env" ] && exec "$omview_env/bin/python" "$0" "$@"
echo "omview: No omview in this home directory runs with the Python of $omview_host." >&2
echo "  hint: On a machine where it runs: omview add $omview_host" >&2
exit 1
"""


class Fault(Exception):
    """An installation error: `text` is for the user, `kind` for `install.py`."""

    def __init__(self, kind: str, text: str, hint: str = "") -> None:
        super().__init__(text)
        self.kind, self.text, self.hint = kind, text, hint


def say(**facts: object) -> None:
    """Send one line of JSON to the machine that runs `omview add`."""
    print(SAYS + json.dumps(facts), flush=True)


def data_home() -> Path:
    """Return the directory for data that can be fetched again, like `omcore.common.paths` does."""
    given = os.environ.get("XDG_DATA_HOME", "")
    return (Path(given) if os.path.isabs(given) else Path.home() / ".local/share") / "omview"


def release_of(imprint: str) -> Path:
    """Return a release's directory.  It is one for each kind of machine, as machines may share a home directory."""
    kind = f"{sys.implementation.name}{sys.version_info[0]}.{sys.version_info[1]}-{platform.machine()}"
    system = hashlib.sha256(os.fsencode(f"{base_python()} {platform.libc_ver()}")).hexdigest()[:6]
    return data_home() / "releases" / f"{imprint[:16]}-{kind}-{system}"


def base_python() -> str:
    """Return this Python's own file.  A name such as /usr/bin/python3 means another version on another machine."""
    return os.path.realpath(getattr(sys, "_base_executable", sys.executable))


def program_of(release: Path) -> str:
    """Return the path of the `omview` program in a release directory; "" if the installation is incomplete."""
    return str(release / "bin/omview") if (release / MARK).is_file() else ""


def found(imprint: str) -> str:
    """Return the path of an installed omview whose files have the checksum `imprint`; "" if there is none."""
    if own := program_of(release := release_of(imprint)):
        with contextlib.suppress(OSError), alone(release.parent):
            point(release)
        return own
    path = os.environ.get("PATH", os.defpath) + f":{Path.home()}/.local/bin:/usr/local/bin"
    other = shutil.which("omview", path=path)
    if other is None:
        return ""
    if os.path.realpath(other) == os.path.realpath(data_home() / "launcher/omview"):
        other = os.path.realpath(data_home() / "launcher/other/bin/omview")  # not a release of another kind of machine
    with contextlib.suppress(OSError, ValueError, subprocess.SubprocessError):
        said = subprocess.run(
            [other, "version", "--json"], stdin=subprocess.DEVNULL, capture_output=True, timeout=LOOK_S, check=True
        )
        if json.loads(said.stdout).get("imprint") == imprint:
            return other
    return ""


def kind() -> dict[str, object]:
    """Return the platform facts that decide which wheels run here, and the free disk space."""
    place = data_home()
    while not place.exists():
        place = place.parent
    libc, version = platform.libc_ver()
    return {
        "python": f"{sys.version_info[0]}.{sys.version_info[1]}",
        "implementation": sys.implementation.name,
        "machine": platform.machine(),
        "libc": libc,
        "libc_version": version,
        "pip": pip_wheel() is not None,
        "free": shutil.disk_usage(place).free,
    }


@contextlib.contextmanager
def alone(releases: Path) -> Iterator[None]:
    """Keep others from installing here at the same time."""
    releases.mkdir(mode=0o700, parents=True, exist_ok=True)
    with open(releases / ".lock", "wb") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            say(waits="somebody else is installing omview there; waiting")
            fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def install(source: BinaryIO, order: dict[str, Any]) -> str:
    """Install the wheels that the other side sends next in a new release directory; return the program's path.

    Raises Fault after any error, and leaves nothing behind.  All announced bytes are read first, so that the dialogue
    can continue after a Fault.
    """
    wheels = [taken(source, entry) for entry in order["wheels"]]
    release = release_of(order["imprint"])
    try:
        with alone(release.parent):
            if not program_of(release):
                shutil.rmtree(release, ignore_errors=True)
                try:
                    build(release, wheels, order["registry"])
                    (release / MARK).write_text("omview\n")
                except BaseException:
                    shutil.rmtree(release, ignore_errors=True)
                    raise
            point(release)
    except OSError as error:
        if error.errno in (errno.ENOSPC, errno.EDQUOT):
            raise Fault("space", f"There is no space left in {release.parent}", "Make room there.") from error
        raise Fault("place", f"{error.filename or release}: {error.strerror}", "Is its directory yours?") from error
    return program_of(release)


def taken(source: BinaryIO, entry: dict[str, Any]) -> tuple[str, bytes]:
    """Read one wheel, check it against the announced SHA-256, and return its name and bytes."""
    name, size = str(entry["name"]), int(entry["size"])
    if not WHEEL.fullmatch(name) or not 0 < size <= MAX_WHEEL_BYTES:
        raise SystemExit("invalid wheel name or size")
    data = source.read(size)
    if hashlib.sha256(data).hexdigest() != entry["sha256"]:
        raise SystemExit("a wheel arrived damaged")
    return name, data


def build(release: Path, wheels: list[tuple[str, bytes]], registry: bool) -> None:
    """Create the virtual environment with all dependencies, and test it."""
    asked(Path(base_python()), "place", "-I", "-m", "venv", "--without-pip", str(release))
    python = release / "bin/python"
    copy_for_apparmor(python)
    if registry:
        name, data = wheels[0]
        (release / name).write_bytes(data)
        asked(python, "registry", *bundled_pip(), *PIP, str(release / name))
        (release / name).unlink()
    else:
        version = f"python{sys.version_info[0]}.{sys.version_info[1]}"
        for name, data in wheels:
            unpack(release, release / "lib" / version / "site-packages", name, data)
        write_script(release / "bin/omview", f'exec {quoted(python)} "$0" "$@"')
    asked(python, "broken", "-I", "-c", "import omcore.engine.node.node, omview.app")


def copy_for_apparmor(python: Path) -> None:
    """Replace the symlink `python` by a copy if AppArmor allows user namespaces only to programs with a profile.

    AppArmor follows links, and the profile that `omview doctor` prints names this path in all releases.
    """
    try:
        restricted = RESTRICTION.read_text().strip() == "1"
    except OSError:
        return
    if restricted:
        copy = Path(shutil.copy(python, python.with_name(".copy")))
        with contextlib.suppress(Fault):  # some builds find their library by their own path, so a copy does not start
            asked(copy, "broken", "-I", "-c", "import ctypes")
            copy.replace(python)
        copy.unlink(missing_ok=True)


def pip_wheel() -> Path | None:
    """Return the pip that came with this Python; None if it was split off (python3-venv of Debian)."""
    spec = importlib.util.find_spec("ensurepip")
    if spec is None or spec.origin is None:
        return None
    places = [Path(spec.origin).parent / "_bundled", Path("/usr/share/python-wheels")]
    if named := sysconfig.get_config_var("WHEEL_PKG_DIR"):
        places.append(Path(named))
    return next((path for place in places for path in sorted(place.glob("pip-*.whl"))), None)


def bundled_pip() -> tuple[str, ...]:
    """Return Python's arguments that run pip out of `pip_wheel`: to install it first takes longer than all the rest."""
    loader = f"import sys; sys.path.insert(0, {str(pip_wheel())!r}); from pip._internal.cli.main import main"
    return "-I", "-c", f"{loader}; sys.exit(main())"


def unpack(release: Path, site: Path, name: str, data: bytes) -> None:
    """Unpack a wheel into site-packages, leaving out scripts of other packages."""
    path = release / name
    path.write_bytes(data)
    with zipfile.ZipFile(path) as wheel:
        for member in wheel.namelist():
            parts = Path(member).parts
            if member.endswith("/") or os.path.isabs(member) or ".." in parts:
                continue
            if parts[0].endswith(".data"):
                if len(parts) < 3 or parts[1] not in ("purelib", "platlib"):
                    continue
                parts = parts[2:]
            target = site.joinpath(*parts)
            target.parent.mkdir(parents=True, exist_ok=True)
            target.write_bytes(wheel.read(member))
    path.unlink()


def quoted(word: object) -> str:
    """Quote a word for the shell code of `write_script`, where three apostrophes would end Python's string."""
    return '"' + re.sub(r'([\\"$`])', r"\\\1", str(word)).replace("'", '\'""') + '"'


def write_script(path: Path, code: str) -> None:
    """Write a script `omview`, whose shell code hands the same file to a Python.

    Its first line cannot name that Python: the kernel limits the line, and splits it at spaces.  bash is preferred
    because dash drops exported functions from the environment, and -p keeps it from running any of them.
    """
    shell = "/bin/bash -p" if os.path.exists("/bin/bash") else "/bin/sh"
    text = f"#!{shell}\n# coding: latin-1\n\"true\" r''' '\n{code}\n'''\n"
    text += "import sys\n\nfrom omview.__main__ import main\n\nsys.exit(main())\n"
    coming = path.with_name(".next")
    coming.write_bytes(os.fsencode(text))
    coming.chmod(0o755)
    coming.replace(path)


def asked(python: Path, kind: str, *words: str) -> None:
    """Run the new environment's Python; raises Fault with its last line."""
    try:
        done = subprocess.run(
            [python, *words], stdin=subprocess.DEVNULL, capture_output=True, timeout=PIP_S, check=False
        )
    except subprocess.TimeoutExpired:
        raise Fault(kind, f"it took longer than {PIP_S} s") from None
    if done.returncode:
        text = done.stderr.decode("utf-8", "replace")
        if "No space left on device" in text or "Disk quota exceeded" in text:
            raise OSError(errno.ENOSPC, "No space left on device")
        lines = [line.strip() for line in text.splitlines() if line.strip() and not line.startswith("[notice]")]
        raise Fault(kind, lines[-1][:300] if lines else f"exit status {done.returncode}")


def point(release: Path) -> None:
    """Let `omview` in this user's ~/.local/bin start this release on this machine, unless another one there runs."""
    data, link = data_home(), Path.home() / ".local/bin/omview"
    launcher = write_launcher(release)
    relink(data / "current", release)
    if not os.path.lexists(link):
        link.parent.mkdir(parents=True, exist_ok=True)
    elif link.is_symlink() and link.readlink() in (launcher, data / "current/bin/omview"):  # the latter: older omviews
        pass
    elif environment := made_elsewhere(link):
        relink(launcher.with_name("other"), environment)
        say(note=f"{environment} does not run on this machine; {link} now starts the right omview on each")
    else:
        say(note=f"{link} is another omview, and was left as it is; this one is {release}/bin/omview")
        return
    relink(link, launcher)


def write_launcher(release: Path) -> Path:
    """Write the script that picks a release, and note this one as the choice of this machine."""
    launcher, newest = data_home() / "launcher/omview", release.name.partition("-")[0]
    launcher.with_name("hosts").mkdir(parents=True, exist_ok=True)
    values = {"data": data_home(), "newest": newest, "test": RUNS_HERE}
    write_script(launcher, "\n".join(f"omview_{name}={quoted(value)}" for name, value in values.items()) + LAUNCHER)
    (release / MARK).touch()
    machine = ""
    with contextlib.suppress(OSError):
        machine = Path("/etc/machine-id").read_text().strip()
    note = f"{newest}\n{release}\n{(release / 'bin/python').resolve()}\n"
    (launcher.with_name("hosts") / f"{machine}-{platform.node()}").write_bytes(os.fsencode(note))
    return launcher


def made_elsewhere(link: Path) -> Path | None:
    """Return the virtual environment to which this link leads, if it is one that does not run on this machine."""
    program = Path(os.path.realpath(link))
    if not link.is_symlink() or not program.match("bin/omview"):
        return None
    environment = program.parents[1]
    if program.exists() and not (environment / "pyvenv.cfg").exists():
        return None
    try:
        asked(environment / "bin/python", "broken", "-I", "-c", RUNS_HERE)
    except Fault, OSError:
        return environment
    return None


def relink(link: Path, target: Path) -> None:
    """Make or change a symbolic link in one step."""
    coming = link.with_name(".omview-next")
    coming.unlink(missing_ok=True)
    coming.symlink_to(target)
    coming.replace(link)


def line(source: BinaryIO) -> dict[str, Any]:
    """Return the other side's next line; ends the program when it hung up."""
    text = source.readline(MAX_LINE)
    if not text.endswith(b"\n"):
        raise SystemExit(0)
    order: dict[str, Any] = json.loads(text)
    return order


def main() -> None:
    """Report on this machine, then execute requests until one replaces this process with omview."""
    source = sys.stdin.buffer
    imprint = str(line(source)["imprint"])
    if not IMPRINT.fullmatch(imprint):
        raise SystemExit("invalid imprint")
    usual = os.umask(0o077)
    program = found(imprint)
    say(have=program, **kind())
    while True:
        order = line(source)
        if order["do"] == "become":
            os.umask(usual)  # the engine must inherit the user's umask
            os.execv(program, [program, *order["words"]])
        try:
            program = install(source, {**order, "imprint": imprint})
        except Fault as fault:
            say(fault=fault.kind, text=fault.text, hint=fault.hint)
        else:
            say(have=program)


if __name__ == "__main__":
    main()
