"""A file of each format version must stay readable.  Its members are made up; never write it again."""

import lzma
from contextlib import closing
from pathlib import Path

import pytest

from omcore.checkpoints.saved.file_format import SavedFile, view_of

pytestmark = pytest.mark.slow


def test_version_1_is_read(tmp_path):
    (path := tmp_path / "job").write_bytes(lzma.decompress(Path(__file__).with_name("version-1.xz").read_bytes()))
    path.chmod(0o400)
    with closing(SavedFile(path)) as saved:
        saved.verify()
        saved.lay_out(tmp_path)
        assert list(saved.pieces(saved.label.libraries[0])) == [b"library"]
    view = view_of(saved.label, saved.size)
    assert (view.command, view.skip_input_bytes, view.output_bytes) == (("./simulate",), 5, (6, 7, 0))
    assert (tmp_path / "pages-1.img").read_bytes()[: view.memory_bytes] == bytes(range(256)) * 1200
    assert (tmp_path / "core-2.img").read_bytes() == b"core"


def test_version_2_is_read(tmp_path):
    (path := tmp_path / "job").write_bytes(lzma.decompress(Path(__file__).with_name("version-2.xz").read_bytes()))
    path.chmod(0o400)
    with closing(SavedFile(path)) as saved:
        saved.verify()
        saved.lay_out(tmp_path)
    (part,) = saved.label.parts
    assert (part.known_as, part.of, part.deputy, part.apart) == ("a" * 32, 0, 4711, ("/tmp",))
    assert (part.output_starts, part.signals, part.deputy_signals) == ((8, 9, 0), (10,), 3)
    assert (tmp_path / "part-1" / "unread-out.img").read_bytes() == b"output"
