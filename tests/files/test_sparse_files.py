"""Holes in shipped files and in the file of a saved job."""

import hashlib

import pytest

from omcore.checkpoints.saved.file_format import checksum
from omcore.files.copies import DIGEST_BYTES, PERSON
from omcore.files.copy_store import FileStore
from omcore.types import ShippedFile

pytestmark = pytest.mark.io

CONTENT = bytes(3_000_001) + b"data" + bytes(5_000_000)


def test_a_shipped_file_gets_its_holes_back(tmp_path):
    digest = hashlib.blake2b(CONTENT, digest_size=DIGEST_BYTES, person=PERSON).hexdigest()
    file = ShippedFile(path="/data/table", size=len(CONTENT), mode=0o444, digest=digest)
    store = FileStore(tmp_path, 1 << 30)
    ((coming := store.coming()) / file.name).write_bytes(CONTENT)
    store.take(coming, [file])
    assert store.path(file).read_bytes() == CONTENT
    assert store.path(file).stat().st_blocks * 512 < len(CONTENT) // 2


def test_a_saved_file_keeps_its_checksum_when_a_copy_fills_its_holes(tmp_path):
    with open(tmp_path / "full", "w+b", 0) as full, open(tmp_path / "sparse", "w+b", 0) as sparse:
        full.write(CONTENT)
        sparse.truncate(len(CONTENT))
        sparse.seek(CONTENT.index(b"data"))
        sparse.write(b"data")
        assert len({checksum(bytes(32), file.fileno(), 7, len(CONTENT) - 7) for file in (full, sparse)}) == 1
