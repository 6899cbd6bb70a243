"""A small Debian mirror in a directory, signed by gpg with a key of its own."""

from __future__ import annotations

import hashlib
import io
import lzma
import platform
import subprocess
import tarfile
import tempfile
from functools import cache
from pathlib import Path

from tests.support.fake_criu import fake_prefix

ARCHITECTURE = {"x86_64": "amd64", "aarch64": "arm64"}.get(platform.machine(), platform.machine())
TODAY = "Date: Fri, 30 Oct 2026 08:08:01 UTC\n"


@cache
def _home(key: str) -> tempfile.TemporaryDirectory:
    home = tempfile.TemporaryDirectory(prefix="omgpg")
    gpg_in(home.name, "--passphrase", "", "--quick-generate-key", key, "rsa2048", "sign")
    return home


def gpg_in(home: str, *words: str, given: bytes = b"") -> bytes:
    """Run gpg with the keys in this directory."""
    try:
        command = ["gpg", "--homedir", home, "--batch", *words]
        return subprocess.run(command, input=given, capture_output=True, check=True).stdout
    finally:
        subprocess.run(["gpgconf", "--homedir", home, "--kill", "gpg-agent"], check=True)


def gpg(*words: str, given: bytes = b"", key: str = "archive") -> bytes:
    """Run gpg with the key of this name."""
    return gpg_in(_home(key).name, *words, given=given)


def deb(root: Path) -> bytes:
    """A package of the files below `root`."""
    files = io.BytesIO()
    with tarfile.open(fileobj=files, mode="w:xz", preset=0) as archive:
        archive.add(root, ".")
    members = {"debian-binary": b"2.0\n", "control.tar.xz": b"odd", "data.tar.xz": files.getvalue()}
    return b"!<arch>\n" + b"".join(
        f"{name:48}{len(data):<10}`\n".encode() + data + b"\n" * (len(data) % 2) for name, data in members.items()
    )


def publish(
    mirror: Path, suite: str, version: str, criu: Path | None = None, head: str = TODAY, key: str = "archive"
) -> None:
    """Give the mirror a suite with this version of CRIU ("": none): the files below `criu`, or a stand-in."""
    with tempfile.TemporaryDirectory() as name:
        place = Path(name)
        fake_prefix(place, version)
        for file in ("base-files/usr/share/common-licenses/GPL-2", "base-files/etc/issue", "libx/usr/lib/libx.so"):
            (place / file).parent.mkdir(parents=True, exist_ok=True)
            (place / file).write_text(file)
        packages = [("base-files", "14", place / "base-files", ""), ("libx", "1", place / "libx", "criu")]
        if version:
            packages.append(("criu", f"1:{version}-3", criu or place / "root", "virtual, gone | libx:any (>= 1)"))
        entries = []
        for package, number, root, needs in packages:
            path, data = f"pool/{suite}/{package}.deb", deb(root)
            _write(mirror / path, data)
            sums = f"Size: {len(data)}\nSHA256: {hashlib.sha256(data).hexdigest()}\n"
            entries.append(f"Package: {package}\nVersion: {number}\nDepends: {needs}\nFilename: {path}\n{sums}")
    path, index = f"main/binary-{ARCHITECTURE}/Packages.xz", lzma.compress("\n".join(entries).encode())
    _write(mirror / "dists" / suite / path, index)
    listed = f"SHA256:\n {hashlib.sha256(index).hexdigest()} {len(index):8} {path}\n"
    release = f"Origin: Debian\nCodename: {suite}\n{head}{listed}"
    _write(mirror / "dists" / suite / "InRelease", gpg("--clearsign", given=release.encode(), key=key))


def _write(path: Path, data: bytes) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(data)
