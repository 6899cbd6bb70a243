"""A running engine forgets the notes of checkpoints that were deleted long ago."""

import os

import pytest

from omcore.checkpoints.recovery.store import NOTE, Note


@pytest.mark.slow
async def test_the_sweep_deletes_only_old_notes_without_checkpoints(ash):
    keeper = ash.node.jobs.recovery.keeper
    place = ash.node.jobs.jobs.context.paths.state / "checkpoints"
    old, recent, in_use = "a" * 32, "b" * 32, "c" * 32
    for job in (old, recent, in_use):
        keeper.store.write_note(job, Note(b"token", 1, ash.node.me))
    (place / in_use / "1.1").mkdir()
    for job in (old, in_use):
        os.utime(place / job / NOTE, (0, 0))
    await keeper.sweep()
    assert sorted(os.listdir(place)) == [recent, in_use]
