"""Differences between fingerprints, and the sentences that name them."""

import fcntl
import os
import resource
import zlib

import pytest

from omcore.capture import criu_images, image_entries
from omcore.capture.compare import compare, contents, fingerprint, rehearsal
from omcore.capture.compare.check import Comparison, Original
from omcore.capture.compare.fingerprint import Checksums, FileSum, MemorySum
from omcore.protocol.frames import pack
from tests.support.capturekit import LINKED, PAGE, regular, remap

HEAP = "1000 3000 rw-p 0 0 rd,wr "
SENDERS = "senders of the unread messages"


def job(facts=None, descriptor=None, mappings=(HEAP,), pids=(2,)):
    taken = fingerprint.Fingerprint()
    for pid in pids:
        process = taken.processes[pid] = fingerprint.Process()
        process.facts = {"name": "sort", "umask": "0022", "ignored signals": "0"} | (facts or {})
        process.descriptors = {"3": {"file": "socket", "identity": "", SENDERS: "'a'"} | (descriptor or {})}
        process.mappings = list(mappings)
    return taken


def sentences(original, copy):
    return [compare.describe(one) for one in compare.differences(original, copy)]


@pytest.mark.parametrize(
    ("copy", "said"),
    [
        (job(pids=()), "process 2 would be missing"),
        (job(pids=(2, 3)), "process 3 would be new"),
        (job({"umask": "0077"}), "the umask of sort 2 would change from 0022 to 0077"),
        (job({"ignored signals": "2"}), "sort 2 would gain the ignored signal 2"),
        (job(mappings=["1000 2000 rw-p 0 0 rd,wr "]), "mapping at 0x2000 of sort 2 would be missing"),
        (job(mappings=["1000 3000 rw-p 0 0 rd "]), "mapping at 0x1000 of sort 2 would lose the flag wr"),
        (
            job(descriptor={SENDERS: ""}),
            "descriptor 3 (socket) of sort 2 has an unread unix datagram, whose sender's name cannot be carried; "
            "it must read that first",
        ),
    ],
)
def test_a_difference_is_named_in_one_sentence(copy, said):
    assert sentences(job(), copy) == [said]


def test_a_split_mapping_and_a_new_inode_are_no_differences():
    halves = ["1000 2000 rw-p 0 0 rd,wr ", "2000 3000 rw-p 0 0 rd,wr "]
    assert sentences(job(descriptor={"identity": "a"}), job(descriptor={"identity": "b"}, mappings=halves)) == []


def test_processes_that_shared_a_nameless_file_must_still_share_it():
    original, copy = (job(descriptor={"identity": "a"}, pids=(2, 3)) for _ in range(2))
    copy.processes[3].descriptors["3"]["identity"] = "b"
    (said,) = sentences(original, copy)
    assert said.endswith("from the file of descriptor 3 of process 2 to another one")


@pytest.fixture
def recorded(images):
    """Returns a child's fingerprint as the destination reads it."""

    def record(child):
        original = Original(rootless=False, everything=False)
        original.look(child.stop().tasks)
        original.write(images.fd, child.tasks)
        return fingerprint.read(images.fd)

    return record


def test_a_process_equals_its_fingerprint_until_it_changes(children, recorded):
    child = children.holding()
    comparison = Comparison(recorded(child), [], outsider=0)
    assert comparison.result(child.tasks) == ""
    resource.prlimit(child.pid, resource.RLIMIT_NOFILE, (10, 10))
    assert comparison.result(child.tasks).startswith(f"the limit on open files of cat {child.pid} would change")


def test_a_lost_lock_passes_in_a_rehearsal_only(children, recorded, keep, tmp_path):
    file = keep(os.open(tmp_path / "locked", os.O_RDWR | os.O_CREAT))
    fcntl.flock(file, fcntl.LOCK_EX)
    original = recorded(child := children.holding(file))
    fcntl.flock(file, fcntl.LOCK_UN)
    assert Comparison(original, [], outsider=0, rehearsal=True).result(child.tasks) == ""
    assert Comparison(original, [], outsider=0).result(child.tasks).startswith("the locks of descriptor")


def test_mappings_that_were_read_too_early_are_read_again(children, recorded):
    child = children.holding()
    comparison = Comparison(recorded(child), [], outsider=0)
    del comparison.read_mappings(child.tasks)[child.pid][0]
    assert comparison.result(child.tasks) == ""


def test_other_bytes_in_a_nameless_file_are_a_difference(children, recorded, keep):
    file = keep(os.memfd_create("data"))
    os.pwrite(file, b"one", 0)
    comparison = Comparison(recorded(child := children.holding(file)), [], outsider=0)
    os.pwrite(file, b"two", 0)
    assert comparison.result(child.tasks).startswith(f"the file without a name at descriptor {file} of cat")


def test_plain_memory_is_summed_only_on_request(children):
    taken = fingerprint.take(children.holding().stop().tasks)
    assert contents.look(taken, rootless=False, everything=False).memory == []
    assert contents.look(taken, rootless=False, everything=True).memory


def test_of_a_zombie_only_its_relatives_and_its_end_are_known(children):
    child = children.holding().kill()
    facts = fingerprint.take(child.tasks).processes[child.pid].facts
    assert facts.keys() == {"parent", "process group", "session", "exit status"}
    assert facts["exit status"] in ("9", "hidden")


def test_images_that_have_lost_their_fingerprint_are_refused(images):
    criu_images.write_relay(images.fd, {"version": criu_images.RELAY_VERSION, "has_fingerprint": True})
    with pytest.raises(ValueError, match="cannot be compared"):
        fingerprint.read(images.fd)


def test_a_fact_that_is_no_text_is_damage(images):
    saved = {"processes": {"2": [{"umask": 18}, {}, {}, "", {}]}, "contents": {}}
    criu_images.write(images.fd, fingerprint.FILE, zlib.compress(pack(saved)))
    with pytest.raises(ValueError, match="damaged"):
        fingerprint.read(images.fd)


@pytest.mark.parametrize(("start", "end"), [(PAGE, PAGE), (0, 2 << 20), (1 << 63, (1 << 63) + PAGE)])
def test_an_impossible_range_of_memory_is_refused(start, end):
    with pytest.raises(ValueError, match="invalid memory range"):
        list(contents.differences(Checksums(memory=[MemorySum(2, start, end, 0)]), job()))


@pytest.mark.parametrize("read", [contents.StoppedMemory.sum, contents.StoppedMemory.padded])
def test_a_process_that_has_gone_is_not_taken_for_unreadable_memory(children, read):
    child = children.holding()
    with contents.StoppedMemory(child.pid, masked=False) as memory:
        assert memory.padded(0, 4) == bytes(4)
    with contents.StoppedMemory(child.end().pid, masked=False) as memory, pytest.raises(FileNotFoundError):
        read(memory, 0, PAGE)


def test_a_file_that_cannot_be_searched_is_not_taken_for_empty(keep):
    reader, _ = keep(os.pipe())
    copy = job(pids=[os.getpid()])
    copy.processes[os.getpid()].descriptors[str(reader)] = {"size": "0"}
    with pytest.raises(OSError, match="Illegal seek"):
        list(contents.differences(Checksums([FileSum(os.getpid(), reader, 1)]), copy))


def test_a_rehearsal_has_no_locks_and_leaves_nothing_behind(images, keep):
    criu_images.write_relay(images.fd, {"version": criu_images.RELAY_VERSION})
    images.put("filelocks.img", {1: 1})
    before = images.names()
    place = keep(rehearsal.lay_out(images.fd))
    assert image_entries.read_encoded(place, "filelocks.img") == []
    rehearsal.remove(place)
    assert (images.names(), len(images.get("filelocks.img"))) == (before, 1)


@pytest.mark.parametrize(
    ("name", "entry", "why"),
    [("filelocks.img", {1: 8}, "break the original's lease"), ("remap-fpath.img", remap(1, 2, LINKED), "the link")],
)
def test_no_rehearsal_is_made_that_would_harm_the_original(images, name, entry, why):
    criu_images.write_relay(images.fd, {"version": criu_images.RELAY_VERSION})
    images.put("files.img", regular(1, "/data/deleted"), regular(2, "/data/link_remap.1"))
    images.put(name, entry)
    with pytest.raises(ValueError, match=why):
        rehearsal.lay_out(images.fd)
