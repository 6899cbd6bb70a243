"""The CPU times of several nodes add up, and only known code is patched."""

import pytest

from omcore.capture.kinds.time.cpu import earlier_times, sites
from omcore.capture.kinds.time.cpu.earlier_times import CHILD, OWN, REAPED, THREAD, Times, key
from omcore.common.paths import find_paths
from omcore.migrations import relay

READS_USAGE = bytes.fromhex("b862000000 0f05 483d00f0ffff 7701 c3")


def exactly(user, system=0, peak=0):
    return Times(user, system, user + system, peak, user, system)


def moved(rows, at_source, at_destination):
    saved = earlier_times.save(7, earlier_times.totals(at_source, rows))
    data = earlier_times.pack(1, 7, earlier_times.following(earlier_times.load(saved)[7], at_destination))
    return earlier_times.unpack(data[earlier_times.HEAD.size :])


def test_a_hundred_moves_add_nothing_and_keep_the_peak():
    restore, rows = {key(OWN): exactly(2, 900, peak=10)}, {}
    rows = moved(rows, {key(OWN): exactly(50, 3, peak=99)}, restore)
    for _ in range(100):
        rows = moved(rows, {key(OWN): exactly(12, 900, peak=10)}, restore)
    assert earlier_times.totals(restore, rows)[key(OWN)] == exactly(1050, 3, peak=99)


def test_an_estimate_is_not_read_below_what_may_have_been_read_before():
    thread = key(THREAD, 8)
    rows = moved({}, {thread: Times(user=15, least_user=19)}, {thread: exactly(1)})
    assert exactly(1).after(rows[thread]).least_user == 19
    assert exactly(11).after(rows[thread]).least_user == 25


@pytest.mark.parametrize("kind", [CHILD, CHILD + 1, CHILD + 2])
def test_the_earlier_time_of_a_child_that_is_gone_is_its_parents(kind):
    rows = {key(REAPED): exactly(5), key(kind, 8): exactly(100, peak=70), key(CHILD, 9): exactly(1000)}
    total = earlier_times.totals({key(REAPED): exactly(20), key(CHILD, 9): exactly(1)}, rows)
    assert (total[key(REAPED)].user, total[key(REAPED)].peak, total[key(CHILD, 9)].user) == (125, 70, 1001)


def test_a_time_that_would_overflow_is_refused():
    with pytest.raises(ValueError, match="too long"):
        earlier_times.load(earlier_times.save(7, {key(OWN): Times(user=2**63)}))


def test_a_worker_of_an_earlier_release_keeps_its_times():
    trapped = {"times": [[7, 1, 2, 10, 20, 100, 200], [8, 3, 4, 10, 20, 100, 200]], "clocks": [4096]}
    state = relay.upgrade({"papers": {"7/7": [], "7/8": []}, "worker": {"trapped": trapped}})
    own = {key(OWN): exactly(10, 20), key(REAPED): exactly(100, 200)}
    assert earlier_times.load(earlier_times.ENTRY.read(state)) == {
        7: own | {key(THREAD, 7): exactly(1, 2), key(THREAD, 8): exactly(3, 4)}
    }
    assert state["clock_functions"] == [[4096]]


@pytest.mark.parametrize(
    ("code", "places"),
    [
        (READS_USAGE, [(0, 5), (7, 6)]),
        (bytes.fromhex("f30f1efa") + READS_USAGE, [(4, 5), (11, 6)]),
        (b"\xcc" + READS_USAGE[1:], []),  # a breakpoint
        (b"\x41" + READS_USAGE, []),  # it loads another register
        (READS_USAGE.replace(b"\x62", b"\x63"), []),
    ],
)
def test_only_whole_known_instructions_are_sites(code, places):
    found = sites.of_function("getrusage", 0, lambda at, size: code[at : at + size])
    assert [(site.address, site.size) for site in found] == places
    assert bool(sites.functions_in(code, 0)) == bool(places)


@pytest.mark.criu
def test_the_chain_of_wait4_is_known_also_behind_endbr64():
    """The library that comes with CRIU is Debian's, and a build with -fcf-protection begins each function so."""
    library = next(find_paths().criu.glob("root/usr/lib/x86_64-linux-gnu/libc.so.6"), None)
    if library is None:
        pytest.skip("it takes omview's own CRIU for x86-64")
    code = bytearray(library.read_bytes())

    def sites_at(address):
        return sites.of_function("wait4", address, lambda at, size: bytes(code[at : at + size]))

    (entry,) = (
        address for name, address in sites.functions_in(bytes(code), 0) if name == "wait4" and sites_at(address)
    )
    (site,) = sites_at(entry)
    code[entry - 4 : entry] = bytes.fromhex("f30f1efa")
    assert sites_at(entry - 4) == [site]
    assert site.island + 5 <= entry - 4
