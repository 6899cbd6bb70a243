"""Programs and installations that pass for CRIU."""

from __future__ import annotations

from pathlib import Path


def fake_program(folder: Path, name: str, script: str) -> None:
    folder.mkdir(exist_ok=True)
    path = folder / name
    path.write_text(f"#!/bin/sh\n{script}\n")
    path.chmod(0o755)


def fake_prefix(prefix: Path, version: str) -> None:
    """A prefix whose "loader" answers for the program it is given: enough to look like an installed CRIU."""
    libraries = prefix / "root/usr/lib/some-linux-gnu"
    libraries.mkdir(parents=True)
    (libraries / "libc.so.6").touch()
    fake_program(libraries, "ld-linux-some.so.1", f"echo Version: {version}")
    (prefix / "root/usr/sbin").mkdir(parents=True)
    (prefix / "root/usr/sbin/criu").touch()
