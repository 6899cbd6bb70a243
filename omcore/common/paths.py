"""Locations of an engine's state, runtime files, configuration, data and job images.

They follow XDG.  Each machine has its own state directory, because home directories are often
shared by NFS and two nodes must never load one key.  Every private directory is 0700, or refused.
"""

from __future__ import annotations

import contextlib
import os
import stat
from collections.abc import Mapping
from pathlib import Path

import msgspec

from omcore.common import engine_socket
from omcore.common.engine_socket import blake2b
from omcore.common.engine_socket import host_id as host_id
from omcore.common.engine_socket import host_tag as host_tag
from omcore.errors import ConfigError, NotTrusted

SOCKET_NAME_MAX = 107  # bytes of sun_path without the closing zero
MOUNTS = Path("/proc/self/mountinfo")
IMAGES_NOTE = "images-at"  # in the runtime directory: the name that `claim_images` chose
ASIDE = "set-aside"  # the directory for data that restarts truncated from files
RUNTIME_MODE, IMAGES_MODE = 0o755, 0o771  # of a system engine
SHARED_MEMORY = Path("/dev/shm")  # the system's tmpfs; what we make in it is 0700 and checked


SYSTEM_PLACES = {
    "state": ("STATE_DIRECTORY", "/var/lib/omview"),
    "runtime": ("RUNTIME_DIRECTORY", engine_socket.SYSTEM_RUNTIME),
    "config": ("CONFIGURATION_DIRECTORY", "/etc/omview"),
    "data": ("CACHE_DIRECTORY", "/var/cache/omview"),
}
"""For each directory of a system engine: the variable that systemd sets, and the default path."""


class Paths(msgspec.Struct, frozen=True):
    """The paths of one user's engine on one machine; nothing is created or checked until `make_private`."""

    state: Path  # keys, roster, journal, logs of ended jobs
    runtime: Path  # sockets; gone after a reboot
    config: Path  # config.toml; need not exist
    data: Path  # what can be fetched again, e.g. criu/
    images: Path  # on a tmpfs: images of moving jobs
    single_use: bool = False  # no later engine uses these directories

    @property
    def socket(self) -> Path:
        """The engine's control socket."""
        return self.runtime / engine_socket.NAME

    @property
    def crash_log(self) -> Path:
        """The file in which a front end logs unexpected errors."""
        return self.state / "crash.log"

    @property
    def engine_log(self) -> Path:
        """Where an engine in the background writes its log."""
        return self.state / "engine.log"

    @property
    def criu(self) -> Path:
        """The private CRIU: `root/` below it is laid out like a file system."""
        return self.data / "criu"


def find_paths(environ: Mapping[str, str] | None = None, uid: int | None = None) -> Paths:
    """Return the paths for an environment and user (default: the current ones), without creating them.

    Raises ConfigError where no home directory is known, or a socket's name is too long for the kernel.
    """
    env = os.environ if environ is None else environ
    who = os.geteuid() if uid is None else uid
    state = _xdg(env, "XDG_STATE_HOME", ".local/state") / "omview" / host_tag()
    runtime = Path(engine_socket.runtime_of(env, who))
    config = _xdg(env, "XDG_CONFIG_HOME", ".config") / "omview" / "config.toml"
    data = _xdg(env, "XDG_DATA_HOME", ".local/share") / "omview"
    paths = Paths(state, runtime, config, data, _images(runtime, who))
    if len(os.fsencode(longest := runtime / engine_socket.DEPUTIES)) > SOCKET_NAME_MAX:
        raise ConfigError(
            f"the path of a socket is longer than {SOCKET_NAME_MAX} bytes: {longest}",
            "set XDG_RUNTIME_DIR to a shorter directory",
        )
    return paths


def note_runtime(paths: Paths) -> None:
    """Let callers without XDG_RUNTIME_DIR, such as cron's, find the engine that holds this state."""
    note = paths.state / engine_socket.RUNTIME_NOTE
    with contextlib.suppress(OSError):  # a full disk must not stop the engine
        note.unlink(missing_ok=True)
        if paths.runtime.parent != paths.state:  # that last resort outlasts a reboot, and would hide /run/user
            note.symlink_to(paths.runtime)


def system_paths(environ: Mapping[str, str] | None = None) -> Paths:
    """Return the paths of the system engine; systemd's directory variables take precedence."""
    env = os.environ if environ is None else environ
    places = {name: Path(env.get(variable) or usual) for name, (variable, usual) in SYSTEM_PLACES.items()}
    runtime = places["runtime"]
    config = places["config"] / "config.toml"
    return Paths(places["state"], runtime, config, places["data"], _images(runtime, 0))


def system_socket() -> Path:
    """Return the path of the system engine's control socket, whether or not it runs."""
    return Path(SYSTEM_PLACES["runtime"][1]) / engine_socket.NAME


def places_in_use() -> Paths:
    """Return the paths of the engine to talk to: the user's own if it has a socket, else the system's."""
    own = find_paths()
    if own.socket == system_socket():  # for root, the directory's mode tells the two engines apart
        systems = os.path.exists(own.socket) and stat.S_IMODE(own.runtime.stat().st_mode) == RUNTIME_MODE
    else:
        systems = not os.path.exists(own.socket) and os.path.exists(system_socket())
    return system_paths({}) if systems else own


def control_socket() -> Path:
    """Return the control socket of this user's engine on this machine."""
    return find_paths().socket


def make_private(path: Path) -> Path:
    """Create a directory and its parents if necessary, and ensure that only this user has access.

    Raises NotTrusted, with a command to fix it, if it is a symbolic link, belongs to another user, is writable by
    others, or is in a directory where others can replace it.
    """
    make_private_parent(path)
    try:
        os.mkdir(path, 0o700)
    except FileExistsError:
        pass
    except OSError as error:
        raise ConfigError(f"{path} cannot be made: {error.strerror}", f"is {path.parent} yours?") from error
    what = os.lstat(path)
    fault, fix = private_fault(path, what)
    if fault:
        raise NotTrusted(f"{path} {fault}", fix)
    if stat.S_IMODE(what.st_mode) & 0o077:
        os.chmod(path, 0o700)  # umask 022 leaves it readable by others; fix that silently
    return path


def make_private_parent(path: Path) -> None:
    """Create the parent of `path` if missing.  Raises NotTrusted if it is world-writable without the sticky bit."""
    if not path.parent.is_dir():
        try:
            path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        except OSError as error:
            raise ConfigError(f"{path.parent} cannot be made: {error.strerror}", "is its parent yours?") from error
    mode = os.stat(path.parent).st_mode
    if mode & 0o002 and not mode & stat.S_ISVTX:
        raise NotTrusted(f"anybody may replace what is in {path.parent}", f"chmod o-w {path.parent}")


def make_public(path: Path, mode: int) -> Path:
    """Create and check a root-owned directory that users may enter, with `mode`; its contents keep their modes."""
    make_private_parent(path)
    with contextlib.suppress(FileExistsError):
        os.mkdir(path, 0o700)
    what = os.lstat(path)
    fault, fix = private_fault(path, what, mode)
    if fault:
        raise NotTrusted(f"{path} {fault}", fix)
    if stat.S_IMODE(what.st_mode) != mode:
        os.chmod(path, mode)
    return path


def private_fault(path: Path, what: os.stat_result, mode: int = 0o700) -> tuple[str, str]:
    """Return why a directory cannot be trusted and the command that fixes it; ("", "") if it is safe."""
    if stat.S_ISLNK(what.st_mode):
        return "is a symbolic link", f"rm {path}"
    if not stat.S_ISDIR(what.st_mode):
        return "is not a directory", f"rm {path}"
    if what.st_uid != os.geteuid():
        return f"belongs to user {what.st_uid}", f"remove it, or as root: chown {os.geteuid()} {path}"
    if stat.S_IMODE(what.st_mode) & 0o022 & ~mode:
        return "may be written by other users", f"chmod 700 {path}"
    return "", ""


def is_tmpfs(path: Path, mounts: Path = MOUNTS) -> bool:
    """Return whether `path` is on a tmpfs or ramfs."""
    return filesystem(path, mounts) in ("tmpfs", "ramfs")


def filesystem(path: Path, mounts: Path = MOUNTS) -> str:
    """Return the type of the file system that holds `path`; "" if unknown."""
    target = os.path.realpath(path)
    best, kind = "", ""
    try:
        lines = os.fsdecode(mounts.read_bytes()).split("\n")  # the kernel does not escape other line separators
    except OSError:
        return ""
    for line in filter(None, lines):
        fields, _, tail = line.partition(" - ")
        point = _unescape(fields.split(" ")[4])
        inside = target == point or target.startswith(point.rstrip("/") + "/")
        if inside and len(point) >= len(best):  # a later mount on the same point hides the earlier one
            best, kind = point, tail.split()[0]
    return kind


def claim_images(paths: Paths) -> Paths:
    """Return `paths`, with a random image directory if another user has taken the usual name in /dev/shm.

    The usual name is preferred: pods that outlived an earlier engine mask that directory, and keep images in it.
    """
    if paths.images.parent != SHARED_MEMORY:
        return paths
    place = claimed_images(paths)
    with contextlib.suppress(OSError):  # `make_images` says what is wrong
        os.mkdir(place, 0o700)
    if is_taken(place):
        place = SHARED_MEMORY / f"omview-{os.geteuid()}-{os.urandom(12).hex()}"
        make_private(place)  # before the note, which users may read
        (paths.runtime / IMAGES_NOTE).unlink(missing_ok=True)
        (paths.runtime / IMAGES_NOTE).symlink_to(place.name)
    return msgspec.structs.replace(paths, images=place)


def claimed_images(paths: Paths) -> Path:
    """Return the image directory that `claim_images` last chose."""
    return _noted_images(paths.runtime) or paths.images


def is_taken(place: Path) -> bool:
    """Return whether this name in /dev/shm is taken by anything but a directory that we own."""
    try:
        what = os.lstat(place)
    except OSError:
        return False
    return place.parent == SHARED_MEMORY and (what.st_uid != os.geteuid() or not stat.S_ISDIR(what.st_mode))


def _noted_images(runtime: Path) -> Path | None:
    try:
        return SHARED_MEMORY / (runtime / IMAGES_NOTE).readlink().name
    except OSError:
        return None


def make_images(paths: Paths, system: bool = False) -> Path:
    """Create the private directory for images.  It must be on a tmpfs, because they hold programs' memory.

    With a system engine each user has their own subdirectories, which they create as a member
    of root's group.

    Raises ConfigError where the machine has no tmpfs that we may use.
    """
    made = make_public(paths.images, IMAGES_MODE) if system else make_private(paths.images)
    if not is_tmpfs(made):
        raise ConfigError(
            f"{made} is not on a tmpfs, and images of jobs must not touch a disk",
            "mount a tmpfs on /dev/shm",
        )
    return made


def _xdg(env: Mapping[str, str], variable: str, below_home: str) -> Path:
    value = env.get(variable, "")
    if os.path.isabs(value):  # XDG: a relative path is to be ignored
        return Path(value)
    home = env.get("HOME", "")
    try:
        base = Path(home) if os.path.isabs(home) else Path.home()
    except RuntimeError as error:
        raise ConfigError("there is no home directory for this user", f"set HOME or {variable}") from error
    return base / below_home


def _images(runtime: Path, uid: int) -> Path:
    """Return the image directory.  Each engine needs its own, because it empties it at startup."""
    tag = blake2b(os.fsencode(runtime), digest_size=4, person=b"omview-images").hexdigest()
    if is_tmpfs(SHARED_MEMORY) and os.access(SHARED_MEMORY, os.W_OK):
        return _noted_images(runtime) or SHARED_MEMORY / f"omview-{uid}-{tag}"
    return runtime / "images"


def _unescape(field: str) -> str:
    """Undo the octal escapes of mountinfo (space, tab, newline, backslash)."""
    if "\\" not in field:
        return field
    for escape, char in (("\\040", " "), ("\\011", "\t"), ("\\012", "\n"), ("\\134", "\\")):
        field = field.replace(escape, char)
    return field


def manual() -> Path:
    """Return the directory of the manual: in the installed package, or else in the source tree."""
    above = Path(__file__).parents[2]
    return above / "omview/manual" if (above / "omview/manual").is_dir() else above / "docs"
