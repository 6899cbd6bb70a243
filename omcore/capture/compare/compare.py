"""Finds the differences between the fingerprints of an original and of its copy."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator

from omcore.capture.compare.descriptors import Facts
from omcore.capture.compare.expected import DESCRIPTOR, MAPPING, PROCESS, THREAD, Difference
from omcore.capture.compare.fingerprint import Fingerprint, Process
from omcore.host.linux import procfs

_SIGNAL_SETS = ("ignored signals", "handled signals", "blocked signals", "pending signals")


def differences(original: Fingerprint, copy: Fingerprint) -> Iterator[Difference]:
    """Yield every fact that differs, expected or not; raises ValueError or KeyError for a damaged fingerprint."""
    pairs = _Pairs()
    for pid in sorted(original.processes.keys() | copy.processes.keys()):
        if pid not in original.processes or pid not in copy.processes:
            there = pid in original.processes
            yield Difference(pid, PROCESS, "", "existence", _existence(there), _existence(not there))
            continue
        before, after = original.processes[pid], copy.processes[pid]
        yield from _of_facts(pid, PROCESS, "", before.facts, after.facts, before.facts)
        for kind, old, new in (
            (THREAD, before.threads, after.threads),
            (DESCRIPTOR, before.descriptors, after.descriptors),
        ):
            for name in sorted(old.keys() | new.keys(), key=int):
                yield from _of_facts(pid, kind, name, old.get(name, {}), new.get(name, {}), before.facts)
        yield from _of_mappings(pid, before, after)
        yield from pairs.check(pid, before, after)


def _existence(exists: object) -> str:
    return "there" if exists else "absent"


def _of_facts(pid: int, kind: str, name: str, old: Facts, new: Facts, process: Facts) -> Iterator[Difference]:
    """Yield a difference for each changed fact that both sides know; for signal or flag sets, one per member."""
    pairs = [] if old and new else [("existence", _existence(old), _existence(new))]
    for fact, before in old.items():
        after = new.get(fact, before)
        if before == after or fact == "identity":
            continue
        if fact in _SIGNAL_SETS:
            one, other = ({str(bit + 1) for bit in range(64) if int(mask, 16) >> bit & 1} for mask in (before, after))
            pairs += _members(fact.removesuffix("s"), one, other)
        elif fact == "VmFlags":
            pairs += _members("flag", set(before.split(",")), set(after.split(",")))
        else:
            pairs.append((fact, before, after))
    for pair in pairs:
        yield Difference(pid, kind, name, *pair, old=old, new=new, process=process)


def _members(fact: str, before: set[str], after: set[str]) -> list[tuple[str, str, str]]:
    return [(f"{fact} {one}", _existence(one in before), _existence(one in after)) for one in sorted(before ^ after)]


class _Layout:
    """Finds the mapping at an address."""

    def __init__(self, rows: list[str]) -> None:
        self._rows = [row.split(" ", 6) for row in rows]
        self.starts = [int(row[0], 16) for row in self._rows]
        self.ends = [int(row[1], 16) for row in self._rows]

    def row_at(self, address: int) -> list[str]:
        index = bisect_right(self.starts, address) - 1
        return self._rows[index] if index >= 0 and address < self.ends[index] else []

    def facts_at(self, address: int) -> Facts:
        if not (row := self.row_at(address)):
            return {}
        start, end, rights, offset, key, flags, path = row
        facts = {"file": path, "rights": rights, "protection key": key, "VmFlags": flags}
        if path.startswith("/"):
            facts["offset"] = f"{int(offset, 16) + address - int(start, 16):#x}"
        return facts


def _of_mappings(pid: int, before: Process, after: Process) -> Iterator[Difference]:
    """Compare mappings address by address, because the kernel may merge or split adjacent ones."""
    same = set(before.mappings) & set(after.mappings)
    old, new = (_Layout([row for row in one.mappings if row not in same]) for one in (before, after))
    for address in sorted({*old.starts, *old.ends, *new.starts, *new.ends}):
        one, other = old.facts_at(address), new.facts_at(address)
        if one != other:
            yield from _of_facts(pid, MAPPING, f"at {address:#x}", one, other, before.facts)


class _Pairs:
    """Checks that descriptors and mappings share a nameless file in the copy exactly if they did in the original."""

    def __init__(self) -> None:
        self._became: dict[str, tuple[str, str]] = {}  # with the place where that was seen first
        self._was: dict[str, tuple[str, str]] = {}

    def check(self, pid: int, before: Process, after: Process) -> Iterator[Difference]:
        for fd, old in before.descriptors.items():
            if old["identity"] and (new := after.descriptors.get(fd)):
                for change in self._pair(old["identity"], new["identity"], f"descriptor {fd} of process {pid}"):
                    yield Difference(pid, DESCRIPTOR, fd, "identity", *change, old=old, new=new, process=before.facts)
        if not before.files:
            return
        was, now = _Layout(before.mappings), _Layout(after.mappings)
        for address in sorted({*was.starts, *now.starts}):
            one, other = was.row_at(address), now.row_at(address)
            if one and other and one[0] in before.files and after.files[other[0]]:
                name = f"at {address:#x}"
                for change in self._pair(before.files[one[0]], after.files[other[0]], f"the mapping {name} of {pid}"):
                    facts = was.facts_at(address), now.facts_at(address), before.facts
                    yield Difference(pid, MAPPING, name, "identity", *change, *facts)

    def _pair(self, old: str, new: str, place: str) -> Iterator[tuple[str, str]]:
        became, first = self._became.setdefault(old, (new, place))
        was, other = self._was.setdefault(new, (old, place))
        if became != new:
            yield f"the file of {first}", "another one"
        elif was != old:
            yield "a file of its own", f"the file of {other}"


def describe(difference: Difference) -> str:
    """Describe a fingerprint difference as a sentence without a full stop."""
    who = f"{difference.process.get('name', 'process')} {difference.pid}"
    if difference.kind != PROCESS:
        file = (difference.old or difference.new).get("file", "").removesuffix(procfs.DELETED)
        file = f" ({file[-60:]})" if file and difference.fact != "file" else ""
        who = f"{difference.kind} {difference.name}{file} of {who}"
    if difference.fact == "existence":
        return f"{who} would be {'missing' if difference.old or difference.before == 'there' else 'new'}"
    if "absent" in (difference.before, difference.after):
        return f"{who} would {'lose' if difference.after == 'absent' else 'gain'} the {difference.fact}"
    if difference.fact == "senders of the unread messages":
        return f"{who} has an unread unix datagram, whose sender's name cannot be carried; it must read that first"
    before, after = _differing_parts(difference.before, difference.after)
    return f"the {difference.fact} of {who} would change from {before} to {after}"


def _differing_parts(before: str, after: str) -> tuple[str, str]:
    """Leave out what two lists have in common, so that the difference fits into a message."""
    one, other = before.split("; "), after.split("; ")
    common = set(one) & set(other)
    left, right = ("; ".join(part for part in parts if part not in common)[:80] or "none" for parts in (one, other))
    return left, right
