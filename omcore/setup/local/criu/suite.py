"""The packages of one Debian suite, each checked along Debian's chain of trust, and unpacked without dpkg.

The signed InRelease has the checksum of the list of packages, and that list has the checksum of each package.
"""

from __future__ import annotations

import hashlib
import io
import lzma
import platform
import re
import tarfile
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime
from pathlib import Path

from omcore.host.private_criu import BY_HAND, NoCriu
from omcore.setup.local.criu.mirror import SET_MIRROR, Absent, download
from omcore.setup.local.criu.signature import signed_text

KEYRINGS = (
    Path("/usr/share/keyrings/debian-archive-keyring.gpg"),
    Path("/usr/share/keyrings/debian-archive-keyring.pgp"),
    Path(__file__).with_name("debian-keys.asc"),  # other systems have none, or only those of old releases
)
NOT_BEFORE = datetime(2026, 8, 1, tzinfo=UTC)
"""When the tested CRIU came to Debian.  Later lists count even when expired: only snapshots keep a replaced version."""
MAX_RELEASE_BYTES = 4 << 20
_ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64", "armv7l": "armhf", "ppc64le": "ppc64el"}

Package = dict[str, str]


class Suite:
    """A suite, such as forky, as a mirror has it now."""

    def __init__(self, mirror: str, name: str) -> None:
        """Fetch and check the list of packages.  Raises NoCriu."""
        self.name, self._mirror = name, mirror.rstrip("/")
        release = self._release()
        self.date = _date(release, "Date")
        self.expired = "\nValid-Until:" in release and _date(release, "Valid-Until") < datetime.now(UTC)
        if self.date < NOT_BEFORE:
            raise NoCriu(f"the mirror's list of Debian {name} is out of date: {self.date:%Y-%m-%d}", SET_MIRROR)
        machine = platform.machine()
        folder = f"main/binary-{_ARCHITECTURES.get(machine, machine)}"
        listed = re.search(rf"^ ([0-9a-f]{{64}}) +(\d+) {re.escape(folder)}/Packages\.xz$", release, re.MULTILINE)
        if listed is None:
            raise NoCriu(f"Debian {name} has no packages for {machine}", BY_HAND)
        sha256, size = listed[1], int(listed[2])
        try:  # this name stays valid while the mirror is updated
            packed = self._checked(f"dists/{name}/{folder}/by-hash/SHA256/{sha256}", size, sha256)
        except Absent:
            packed = self._checked(f"dists/{name}/{folder}/Packages.xz", size, sha256)
        self._index = b"\n" + lzma.decompress(packed) + b"\n\n"

    def package(self, name: str) -> Package:
        """Return the fields of a package; none if the suite lacks it."""
        start = self._index.rfind(f"\nPackage: {name}\n".encode())
        if start < 0:
            return {}
        entry = self._index[start : self._index.index(b"\n\n", start)].decode(errors="replace")
        return dict(re.findall(r"^([\w-]+): (.*)$", entry, re.MULTILINE))

    def version(self, name: str) -> tuple[int, ...]:
        """Return a package's version as its authors count: (4, 2, 1) for 1:4.2.1-3; () if the suite lacks it."""
        found = re.match(r"(?:\d+:)?(\d+(?:\.\d+)*)", self.package(name).get("Version", ""))
        return tuple(map(int, found[1].split("."))) if found else ()

    def with_dependencies(self, *names: str) -> list[Package]:
        """Return those of these packages that the suite has, and all that they need, down to the C library."""
        found: dict[str, Package] = {}
        wanted = list(names)
        while wanted:
            choices = re.findall(r"(?:^|\|) *([a-z0-9.+-]+)", wanted.pop())
            if found.keys().isdisjoint(choices) and (package := next(filter(None, map(self.package, choices)), None)):
                found[package["Package"]] = package
                wanted += f"{package.get('Pre-Depends', '')},{package.get('Depends', '')}".split(",")
        return [found[name] for name in sorted(found)]

    def unpack(self, package: Package, root: Path, only: str = "") -> None:
        """Fetch a package, and put its files below `root`; with `only`, those of that directory.  Raises NoCriu."""
        data = self._checked(package["Filename"], int(package["Size"]), package["SHA256"])
        try:
            with tarfile.open(fileobj=io.BytesIO(_files_of(data))) as files:
                files.extractall(root, [one for one in files if one.name.startswith(f"./{only}")], filter="tar")
        except tarfile.TarError as error:
            raise NoCriu(f"Debian's package {package['Package']} has an unknown format", "update omview") from error

    def _release(self) -> str:
        message = download(f"{self._mirror}/dists/{self.name}/InRelease", MAX_RELEASE_BYTES)
        text = signed_text(message, (path.read_bytes() for path in KEYRINGS if path.is_file()))
        if text is None or f"\nCodename: {self.name}\n" not in text:
            hint = (
                "if that is a Debian mirror and this machine's clock is right, update omview or debian-archive-keyring"
            )
            raise NoCriu(f"the mirror's list of Debian {self.name} is not signed by Debian", hint)
        return text

    def _checked(self, path: str, size: int, sha256: str) -> bytes:
        data = download(f"{self._mirror}/{path}", size)
        if hashlib.sha256(data).hexdigest() != sha256:
            raise NoCriu(f"the mirror's {path} is not the file that Debian signed", f"try again later, or {SET_MIRROR}")
        return data


def _date(release: str, field: str) -> datetime:
    return parsedate_to_datetime(release.partition(f"\n{field}: ")[2].partition("\n")[0]).replace(tzinfo=UTC)


def _files_of(package: bytes) -> bytes:
    """Return the tar archive in a package, which is an ar(5) archive; b"" if it has none."""
    at = len(b"!<arch>\n")
    while header := package[at : at + 60]:
        start, size = at + 60, int(header[48:58])
        if header.startswith(b"data.tar"):
            return package[start : start + size]
        at = start + size + size % 2
    return b""
