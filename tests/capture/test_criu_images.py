"""Image files are foreign bytes, and an edit changes nothing but its own field."""

import os
from types import SimpleNamespace

import pytest

from omcore.capture import clocks, criu_images, image_entries, outsider, protobuf
from omcore.capture.criu_fields import Core, FileEntry, LockEntry, RegularFile
from omcore.capture.kinds.descriptors.timers import Timers
from omcore.capture.kinds.time.signal_timers import SignalTimers
from omcore.capture.state import CarriedState
from omcore.capture.stored import FileRow, RelayEntry
from omcore.protocol.frames import pack
from tests.support.capturekit import encoded, tree


@pytest.mark.parametrize("value", [0, 127, 128, 300, 2**64 - 1, b"", b"x" * 200])
def test_a_field_is_read_as_it_was_written(value):
    found = [(1, value), (40, value)]
    assert protobuf.fields(protobuf.message(found)) == found


@pytest.mark.parametrize(("data", "why"), [(b"\x18\x07", "another type"), (b"\x0d\0\0\0\0", "unexpected field")])
def test_what_is_no_message_is_refused(data, why):
    with pytest.raises(ValueError, match=why):
        _ = FileEntry(data).regular


def test_a_field_that_is_absent_is_an_error_or_empty_as_the_table_says():
    file = RegularFile(size=0)
    assert (file.size, file.mode, file.is_inherited, file.build_id) == (0, None, 0, ())
    with pytest.raises(KeyError):
        _ = file.name


def test_unknown_and_repeated_fields_survive_an_edit(images):
    def file(*size):
        return {1: 1, 3: [(6, "/a"), *size, (11, 5), (11, 6), (99, b"\xff")], 77: 2**64 - 1}

    images.put("files.img", file((8, 5)), {1: 40, 40: b"\xff"})
    with image_entries.editing(images.fd, FileEntry) as files:
        files[0].regular.size = None
    assert images.get("files.img") == encoded(file(), {1: 40, 40: b"\xff"})


def test_an_edit_without_a_change_writes_nothing(images):
    images.put("core-7.img", {3: {2: 5}})
    os.utime(images.path / "core-7.img", (0, 0))
    with image_entries.editing(images.fd, Core, 7) as (core,), image_entries.editing(images.fd, LockEntry):
        core.process.exit_status = 5
    assert (images.names(), (images.path / "core-7.img").stat().st_mtime) == (["core-7.img"], 0)


def test_an_image_that_is_cut_off_is_refused(images):
    images.put("files.img", {1: b"whole"}, tail=b"\x09\0\0\0half")
    with pytest.raises(ValueError, match="cut off"):
        images.get("files.img")


@pytest.mark.parametrize("state", [{"version": 999}, {}])
def test_a_relay_image_of_an_unknown_version_is_refused(images, state):
    criu_images.write(images.fd, criu_images.RELAY, pack(state))
    with pytest.raises(ValueError, match="version"):
        criu_images.read_relay(images.fd)


@pytest.mark.parametrize("rows", [{}, [7], [[1]], [[1, 2, 3]], [[1, -1]], [[1, 2**64]], [[1, True]], [[1, "2"]]])
def test_rows_of_another_shape_are_refused(rows):
    with pytest.raises(ValueError, match='entry "pairs" of relay.img is damaged'):
        RelayEntry("pairs", list[FileRow]).read({"pairs": rows})


def test_a_pipe_or_a_link_among_the_images_is_not_read(images):
    os.mkfifo(images.path / "pipe.img")
    images.put("real.img")
    (images.path / "link.img").symlink_to("real.img")
    with pytest.raises(OSError, match="not a regular file"):
        criu_images.read(images.fd, "pipe.img")
    with pytest.raises(OSError, match="symbolic links"):
        criu_images.read(images.fd, "link.img")


def test_only_the_end_of_a_huge_file_can_be_read(images):
    with open(images.path / "huge.img", "wb") as file:
        file.seek(criu_images.MAX_RELAY)
        file.write(b"end")
    assert criu_images.read(images.fd, "huge.img", tail=3) == b"end"
    with pytest.raises(ValueError, match="too large"):
        criu_images.read(images.fd, "huge.img")


def test_an_edit_of_a_task_leaves_the_other_parts_of_its_core_alone(images):
    images.put("core-7.img", {1: 1, 3: {2: 5}, 5: {2: 5}})
    with image_entries.editing(images.fd, Core, 7) as (core,):
        core.process.exit_status += 1
    assert images.get("core-7.img") == encoded({1: 1, 3: {2: 6}, 5: {2: 5}})


@pytest.mark.parametrize(("moment", "boot"), [(50 * 10**9 + 7, {1: 50, 2: 7}), (15 * 10**9, {1: 20, 2: 0})])
def test_the_boot_clock_alone_is_advanced_and_never_set_back(images, moment, boot):
    images.put("timens-0.img", {1: {1: 10, 2: 0}, 2: {1: 20, 2: 0}})
    clocks.advance_boot_clock(images.fd, moment)
    assert images.get("timens-0.img") == encoded({1: {1: 10, 2: 0}, 2: boot})


@pytest.mark.parametrize(("now_s", "monotonic_s", "boot_s"), [(13, 13, 23), (9, 10, 20)])
def test_the_clocks_go_on_from_when_the_timers_were_read_however_long_after_the_dump(
    images, now_s, monotonic_s, boot_s
):
    images.put("timens-0.img", {1: {1: 10, 2: 0}, 2: {1: 20, 2: 0}})
    kinds = CarriedState()._kinds
    after_timers = kinds[1 + max(at for at, kind in enumerate(kinds) if isinstance(kind, Timers | SignalTimers))]
    after_timers.save(tree(images=images.fd, clock=SimpleNamespace(now=lambda: now_s * 10**9)))
    assert images.get("timens-0.img") == encoded({1: {1: monotonic_s, 2: 0}, 2: {1: boot_s, 2: 0}})


def test_a_clock_that_is_no_number_is_refused(images):
    images.put("timens-0.img", {2: {1: b"", 2: 0}})
    with pytest.raises(ValueError, match="another type"):
        clocks.advance_boot_clock(images.fd, 0)


@pytest.mark.parametrize(("session", "terminal", "after"), [(30, False, 1), (40, False, 40), (40, True, 1)])
def test_an_outsider_joins_the_pods_session_unless_it_leads_its_own(images, session, terminal, after):
    daemon = {1: 41, 3: 41, 4: 41}
    images.put("pstree.img", {1: 40, 3: 35, 4: session}, daemon)
    outsider.join_pod(images.fd, root=40, session=session, group=35, has_terminal=terminal)
    assert images.get("pstree.img") == encoded({1: 40, 3: 40, 4: after}, daemon)


@pytest.mark.parametrize("data", [b"\x08", b"\x08\x80", b"\x0a\x05ab"])
def test_a_message_that_is_cut_off_is_refused(data):
    with pytest.raises(ValueError, match="cut off"):
        protobuf.fields(data)
