"""The security label of a pod stays behind; `make test-machines SCENES="joins apparmor"` has the real AppArmor."""

import os
import struct
from pathlib import Path

from omcore.capture import protobuf
from omcore.capture.kinds.process import labels


def core(label: bytes) -> bytes:
    credentials = protobuf.message([(1, 1000), (14, 27), *([(15, label)] if label else []), (18, 1)])
    entry = protobuf.message(
        [(1, 1), (2, b"registers"), (5, protobuf.message([(1, 0), (10, credentials), (13, b"sh")]))]
    )
    return b"magic..." + struct.pack("<I", len(entry)) + entry


def test_only_the_label_of_the_pod_is_dropped(tmp_path: Path) -> None:
    had = {
        "core-2.img": b"omview-1000",
        "core-3.img": b"/usr/bin/man",
        "core-4.img": b"omview-10001",
        "core-5.img": b"",
    }
    for name, label in had.items():
        (tmp_path / name).write_bytes(core(label))
    directory = os.open(tmp_path, os.O_RDONLY)
    labels.drop(directory, b"omview-1000")
    os.close(directory)
    wanted = {name: core(label) for name, label in (had | {"core-2.img": b""}).items()}
    assert {path.name: path.read_bytes() for path in tmp_path.iterdir()} == wanted
