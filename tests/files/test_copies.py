"""What a list of saved copies may hold: plain paths, honest names, bounds; everything else is refused whole."""

from __future__ import annotations

import re

import pytest
from hypothesis import given
from hypothesis import strategies as some

from omcore.errors import RemoteProtocolError
from omcore.files.copies import MAX_BYTES, MAX_FILES, check_files, check_path, digest_of, size_of
from omcore.transfer.image_files import check_name
from omcore.types import ShippedFile, replace

TOOL = ShippedFile("/opt/tool/bin/tool", 70_000, 0o755, "ab" * 28)
DATA = ShippedFile("/opt/tool/data", 5, 0o644, "cd" * 28)


def test_a_proper_list_is_taken_and_has_one_digest() -> None:
    assert check_files([TOOL, DATA]) == (TOOL, DATA)
    assert size_of([TOOL, DATA, replace(TOOL, path="/again")]) == 70_005
    assert digest_of([TOOL, DATA]) == digest_of([DATA, TOOL])
    others = [[TOOL], [TOOL, replace(DATA, path="/opt/tool/date")], [TOOL, replace(DATA, mode=0o600)]]
    assert digest_of([TOOL, DATA]) not in {digest_of(other) for other in others}


def test_a_name_is_one_that_an_image_stream_carries() -> None:
    assert check_name(TOOL.name) == TOOL.name
    assert TOOL.name != replace(TOOL, mode=0o700).name


@pytest.mark.parametrize(
    "path",
    [
        "", "/", "tool", "../tool", "/opt/../etc/passwd", "/opt/./tool", "/opt//tool", "//opt/tool", "/opt/tool/",
        "/opt/tool\0", "/" + "x" * 4096, "/\ud800", "~/tool",
    ],
)  # fmt: skip
def test_tricks_in_paths(path: str) -> None:
    with pytest.raises(RemoteProtocolError):
        check_files([replace(TOOL, path=path)])


@given(some.text(max_size=40))
def test_what_is_taken_for_a_path_is_plain(path: str) -> None:
    try:
        check_path(path)
    except RemoteProtocolError:
        return
    assert re.fullmatch(r"(/[^/\0]+)+", path)
    assert not {".", ".."} & set(path.split("/"))


@pytest.mark.parametrize(
    "wrong",
    [
        {"digest": "ab" * 27}, {"digest": "AB" * 28}, {"digest": "../" + "ab" * 26 + "a"}, {"digest": ""},
        {"size": -1}, {"size": MAX_BYTES + 1}, {"size": 10**15}, {"mode": 0o4755}, {"mode": 0o2755}, {"mode": -1},
        {"mode": 0o100644},
    ],
)  # fmt: skip
def test_impossible_fields(wrong: dict[str, object]) -> None:
    with pytest.raises(RemoteProtocolError):
        check_files([DATA, replace(TOOL, **wrong)])  # type: ignore[arg-type]


@pytest.mark.parametrize("cover", ["/", "/etc", "/opt/../opt", "/opt/tool/bin/tool"])
def test_only_a_directory_above_a_copy_is_covered(cover):
    assert check_files([TOOL], ["/opt/tool"])
    with pytest.raises(RemoteProtocolError):
        check_files([TOOL], [cover])


def test_too_many_too_much_twice_and_none() -> None:
    many = [replace(DATA, path=f"/opt/{number}") for number in range(MAX_FILES + 1)]
    big = [replace(TOOL, path=f"/opt/{n}", size=MAX_BYTES // 2, digest=f"{n:056x}") for n in range(3)]
    for files in ([], many, big, [TOOL, TOOL], [DATA, replace(DATA, path="/opt/two", size=6)]):
        with pytest.raises(RemoteProtocolError):
            check_files(files)
