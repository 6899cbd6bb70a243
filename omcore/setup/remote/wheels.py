"""Wheels of the omview that runs here and of its dependencies, made from the installed files.

omview's wheel is equal byte for byte whether its files come from a package or a source tree.  Those of dependencies are
rebuilt from what pip unpacked.
"""

from __future__ import annotations

import base64
import hashlib
import importlib.util
import io
import os
import re
import shutil
import subprocess
import sys
import tempfile
import zipfile
from collections.abc import Iterator
from importlib import metadata
from pathlib import Path, PurePosixPath

import msgspec

import omcore
from omcore.common import bundled
from omcore.common.paths import manual
from omcore.errors import OmError
from omcore.setup.remote import installer

PACKAGES = ("omcore", "omview")
NO_PACKAGE = "This omview was not installed by pip, so no wheel can be made of it."
EPOCH = (1980, 1, 1, 0, 0, 0)
PURE = "Wheel-Version: 1.0\nGenerator: omview\nRoot-Is-Purelib: true\nTag: py3-none-any\n"
DOWNLOAD_S = 300.0
_REQUIRED = re.compile(r"([A-Za-z0-9._-]+)\s*(?:\[([^\]]*)\])?")
_EXTRA = re.compile(r""";.*\bextra\s*==\s*["']([^"']+)["']""")
_GLIBC = re.compile(r"manylinux_2_(\d+)_")


class Wheel(msgspec.Struct, frozen=True):
    """A wheel to be sent."""

    name: str
    data: bytes

    @property
    def sha256(self) -> str:
        """The wheel's checksum, which the receiver verifies."""
        return hashlib.sha256(self.data).hexdigest()


class WheelPlatform(msgspec.Struct, frozen=True):
    """The platform facts that decide whether a binary wheel runs on a machine."""

    python: str  # "3.15"
    implementation: str  # "cpython"
    machine: str  # "x86_64"
    libc: str  # "glibc"; "" is musl
    libc_version: str = ""

    @property
    def glibc(self) -> int:
        """The minor version of glibc; 0 if unknown."""
        _, _, minor = self.libc_version.partition(".")
        return int(minor) if minor.isdigit() else 0


def code() -> Iterator[tuple[str, bytes]]:
    """Return the files of omview as (name in a wheel, bytes), sorted by name."""
    above = Path(omcore.__file__).parent.parent
    folders = {**{package: above / package for package in PACKAGES}, "omview/manual": manual()}
    files = {f"{name}/{path.relative_to(top)}": path for name, top in folders.items() for path in top.rglob("*")}
    for name, path in sorted(files.items()):
        if path.is_file() and "__pycache__" not in path.parts and path.suffix != ".pyc":
            yield name, path.read_bytes()


def imprint() -> str:
    """Return a checksum of all files of omview: 32 hex digits, equal for a source tree and an installed package."""
    total = hashlib.blake2b(digest_size=16, person=b"omview-imprint")
    for name, data in code():
        if name == "omcore/_version.py":
            continue  # a source tree keeps that of its last build
        total.update(f"{name}\0{len(data)}\0".encode())
        total.update(data)
    return total.hexdigest()


def own_wheel() -> Wheel:
    """Return the wheel of the running omview; raises OmError if no package manager knows it."""
    try:
        dist = metadata.distribution("omview")
    except metadata.PackageNotFoundError as error:
        raise OmError(NO_PACKAGE, "pip install .") from error
    folder = f"omview-{dist.version}.dist-info"
    files = dict(code())
    files[f"{folder}/METADATA"] = (dist.read_text("METADATA") or "").replace(bundled.ONLY_LATER, "").encode()
    files[f"{folder}/entry_points.txt"] = (dist.read_text("entry_points.txt") or "").encode()
    files[f"{folder}/WHEEL"] = PURE.encode()
    return Wheel(f"omview-{dist.version}-py3-none-any.whl", zipped(files, folder))


def dependencies() -> list[metadata.Distribution]:
    """Return the installed packages that omview needs, without those for other platforms."""
    found: dict[str, metadata.Distribution] = {}
    seen: set[tuple[str, str]] = set()
    todo = [("omview", "")]  # a name, and one of its extras that is asked for
    while todo:
        asked, extra = todo.pop()
        for line in metadata.requires(asked) or ():
            match = _REQUIRED.match(line)
            only = _EXTRA.search(line)
            if match is None or (only is not None and only[1] != extra):
                continue
            key = re.sub(r"[-_.]+", "-", match[1]).lower()
            try:
                found.setdefault(key, metadata.distribution(key))
            except metadata.PackageNotFoundError:
                continue
            more = {(key, ""), *((key, word.strip()) for word in (match[2] or "").split(",") if word.strip())}
            todo += more - seen
            seen |= more
    return [found[key] for key in sorted(found)]


def own_dependencies() -> list[Wheel]:
    """Rebuild the wheels of omview's dependencies from the installed files; raises OmError if one fails."""
    return [_rebuild_wheel(dist) for dist in dependencies()]


def bundled_dependencies(python: str) -> list[Wheel]:
    """Rebuild the wheels that the offline wheel has for a version of Python; none after another installation."""
    return [_rebuild_wheel(dist) for dist in metadata.distributions(path=bundled.libraries(python))]


def glibc_needed(wheels: list[Wheel]) -> int:
    """Return the lowest minor version of glibc on which all these wheels run."""
    return max((min(map(int, found)) for wheel in wheels if (found := _GLIBC.findall(wheel.name))), default=0)


def _rebuild_wheel(dist: metadata.Distribution) -> Wheel:
    """Return an installed package as a wheel, without the files that pip added."""
    files: dict[str, bytes] = {}
    folder = ""
    for path in dist.files or ():
        pure = PurePosixPath(path)
        if ".." in pure.parts or pure.is_absolute() or pure.suffix == ".pyc":
            continue  # programs, and what Python compiles by itself
        if pure.parts[0].endswith(".dist-info"):
            folder = pure.parts[0]
            if pure.name in ("INSTALLER", "REQUESTED", "RECORD", "direct_url.json"):
                continue
        try:
            files[str(pure)] = Path(str(dist.locate_file(path))).read_bytes()
        except OSError as error:
            raise OmError(f"The files of {dist.name} here are incomplete: {error.strerror}.") from error
    tags = re.findall(r"^Tag: *(\S+?)-(\S+?)-(\S+) *$", dist.read_text("WHEEL") or "", re.M)
    if not folder or not tags:
        raise OmError(f"{dist.name} here was not installed from a wheel, so it cannot be passed on.")
    tag = "-".join(".".join(sorted(set(part))) for part in zip(*tags, strict=True))
    return Wheel(f"{folder.removesuffix('.dist-info')}-{tag}.whl", zipped(files, folder))


def zipped(files: dict[str, bytes], folder: str) -> bytes:
    """Return a wheel of these files, with a RECORD in `folder`."""
    lines = []
    for name, data in sorted(files.items()):
        digest = base64.urlsafe_b64encode(hashlib.sha256(data).digest()).decode().rstrip("=")
        lines.append(f"{name},sha256={digest},{len(data)}\n")
    record = f"{folder}/RECORD"
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w", zipfile.ZIP_DEFLATED) as wheel:
        for name, data in [*sorted(files.items()), (record, f"{''.join(lines)}{record},,\n".encode())]:
            info = zipfile.ZipInfo(name, EPOCH)
            info.external_attr = 0o644 << 16
            wheel.writestr(info, data, zipfile.ZIP_DEFLATED)
    return buffer.getvalue()


def downloaded(kind: WheelPlatform) -> list[Wheel]:
    """Download wheels of all dependencies for another kind of machine with this machine's pip; raises OmError."""
    own = own_wheel()
    short = kind.python.replace(".", "")
    words = ["--python-version", kind.python, "--implementation", "cp"]
    for abi in (f"cp{short}", "abi3", "none"):
        words += ["--abi", abi]
    for platform in platforms(kind):
        words += ["--platform", platform]
    with tempfile.TemporaryDirectory(prefix="omview-wheels") as place:
        target = Path(place, own.name)
        target.write_bytes(own.data)
        pip = [*_pip(), "download", "-q", "--no-input", "--disable-pip-version-check"]
        try:
            done = subprocess.run(
                [*pip, "--retries", "1", "--only-binary", ":all:", "--dest", f"{place}/got", *words, str(target)],
                stdin=subprocess.DEVNULL,
                capture_output=True,
                timeout=DOWNLOAD_S,
                check=False,
            )
        except subprocess.TimeoutExpired as error:
            raise OmError(f"pip here took longer than {DOWNLOAD_S:.0f} s.") from error
        if done.returncode:
            lines = done.stderr.decode("utf-8", "replace").strip().splitlines() or [f"exit status {done.returncode}"]
            raise OmError(f"pip here could not get them either: {lines[-1].strip()[:200]}")
        got = sorted(Path(place, "got").glob("*.whl"))
        return [Wheel(path.name, path.read_bytes()) for path in got if path.name != own.name]


def _pip() -> list[str]:
    """Return a command that runs pip, which the environments of uv lack.  Raises OmError."""
    if importlib.util.find_spec("pip"):
        return [sys.executable, "-m", "pip"]
    if installer.pip_wheel():
        return [sys.executable, *installer.bundled_pip()]
    if uv := shutil.which("uv", path=f"{os.environ.get('PATH', '')}:{Path.home()}/.local/bin"):
        return [uv, "tool", "run", "--quiet", "--python", installer.base_python(), "pip"]
    raise OmError("There is neither pip nor uv here to fetch its dependencies.")


def platforms(kind: WheelPlatform) -> list[str]:
    """Return the wheel platform tags for this kind of machine, newest first."""
    if kind.libc != "glibc":
        return [f"musllinux_1_{minor}_{kind.machine}" for minor in (2, 1)]
    numbers = range(max(kind.glibc, 17), 16, -1)
    return [*(f"manylinux_2_{minor}_{kind.machine}" for minor in numbers), f"manylinux2014_{kind.machine}"]
