"""Rewrites the journals and records of a node that got a new id by leaving or joining a cluster.

This works only for jobs that run at home, because the records on other nodes cannot be rewritten.
"""

from __future__ import annotations

from omcore.common.paths import Paths
from omcore.handoff.records import Journal, Record
from omcore.jobs.store import JOURNAL, HomeStore, JournalFile, RecordStore, volatile_directory
from omcore.protocol.codec import pack, unpack
from omcore.types import NodeId


def rename_node(places: Paths, old: NodeId, new: NodeId) -> None:
    """Replace `old` with `new` in every journal and record.  Idempotent.  No engine may be running."""
    homes = HomeStore(places.state)
    for meta in homes.load():
        file = JournalFile(homes.directory(meta.id) / JOURNAL)
        try:
            if file.journal is not None:
                file.write(unpack(_renamed(pack(file.journal), old, new), Journal))
                file.sync()
        finally:
            file.close()
    records = RecordStore(volatile_directory(places), places.images)
    for record in tuple(records.load()):
        records.write(unpack(_renamed(pack(record), old, new), Record))


def _renamed(data: bytes, old: NodeId, new: NodeId) -> bytes:
    # Both are 64 hexadecimal digits, so lengths stay; nothing else in these files looks like a key by chance.
    return data.replace(old.encode(), new.encode())
