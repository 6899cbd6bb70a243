"""Adds the tested CRIU and the Python libraries to omview's wheel, so that one file installs without a network.

usage: python -m tools.setup.offline_wheel dist/omview-VERSION-py3-none-any.whl
"""

from __future__ import annotations

import platform
import re
import sys
import tempfile
import zipfile
from collections.abc import Iterator
from pathlib import Path

from omcore.common import bundled
from omcore.common.paths import find_paths
from omcore.errors import OmError
from omcore.host.private_criu import NEWEST_TESTED, dotted, prefix_version
from omcore.setup.local.criu import fetch
from omcore.setup.local.criu.packed import packed
from omcore.setup.remote import installer, wheels

GLIBC = "2.28"  # older than that of any system with Linux 5.10
Files = Iterator[tuple[str, bytes]]


def tested_criu(scratch: Path) -> Path:
    """Return a prefix with exactly the tested CRIU and its list of sources: this user's, or else a fresh one."""
    prefix = find_paths().criu
    if prefix_version(prefix) != NEWEST_TESTED or not (prefix / "root" / fetch.SOURCES).exists():
        prefix = fetch.get_criu(scratch / "criu", print, least=NEWEST_TESTED)
    if prefix_version(prefix) != NEWEST_TESTED:
        hint = "Name an earlier snapshot of Debian in OMVIEW_DEBIAN_MIRROR."
        raise OmError(f"The mirror no longer has CRIU {dotted(NEWEST_TESTED)}.", hint)
    return prefix


def files_below(folder: Path, name: str) -> Files:
    """Yield the files of a directory, named as if it were called `name`."""
    for path in sorted(folder.rglob("*")):
        if path.is_file():
            yield f"{name}/{path.relative_to(folder)}", path.read_bytes()


def libraries(scratch: Path) -> Files:
    """Yield the files of omview's dependencies."""
    for wheel in wheels.downloaded(wheels.WheelPlatform(bundled.PYTHON, "cpython", platform.machine(), "glibc", GLIBC)):
        installer.unpack(scratch, scratch / bundled.NAME / bundled.PYTHON, wheel.name, wheel.data)
    return files_below(scratch / bundled.NAME, bundled.NAME)


def offline_wheel(plain: Path) -> Path:
    """Write the offline wheel for this architecture beside the plain one, and return its path."""
    with zipfile.ZipFile(plain) as wheel:
        files = {name: wheel.read(name) for name in wheel.namelist() if not name.endswith("/")}
    release = plain.name.removesuffix("-py3-none-any.whl")
    info, tag = f"{release}.dist-info", f"py3-none-manylinux_{GLIBC.replace('.', '_')}_{platform.machine()}"
    del files[f"{info}/RECORD"]
    files[f"{info}/WHEEL"] = wheels.PURE.replace("py3-none-any", tag).encode()
    requirement = re.compile(rb"^Requires-Dist: [^;\n]+$", re.MULTILINE)
    files[f"{info}/METADATA"] = requirement.sub(rb"\g<0>" + bundled.ONLY_LATER.encode(), files[f"{info}/METADATA"])
    with tempfile.TemporaryDirectory() as scratch:
        prefix = tested_criu(Path(scratch))
        files[f"{bundled.NAME}/{fetch.BUNDLED.name}"] = packed(prefix)
        files.update(files_below(prefix / "root/usr/share", f"{info}/licenses/criu"))
        files.update(libraries(Path(scratch)))
    path = plain.with_name(f"{release}-{tag}.whl")
    path.write_bytes(wheels.zipped(files, info))
    return path


if __name__ == "__main__":
    try:
        print(f"Built {offline_wheel(Path(sys.argv[1]))}")
    except OmError as error:
        sys.exit(
            f"omview: the offline wheel was not built: {error.text}\n  hint: {error.hint or 'Is there a network?'}"
        )
