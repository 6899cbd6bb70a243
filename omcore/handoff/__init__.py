"""The handoff protocol as pure state machines: `Home` (the authority) and `Participant` (source, dest, runner).

`table.py` has the design and all transitions.  Inputs, outputs, messages and records are plain frozen data.
A transition's docstring starts with the states in which it applies.  J1 to J5 are the synced journal writes:
begin, freeze, commit, end and takeover.  The journal's `owner` is the job's runner, not a user.

A destination *voids* a move by promising never to run its copy.  A *session* is the destination's random ID for one
move.  A *generation* counts a job's takeovers and restarts.  A *tombstone* is the stored outcome of a finished move.

The home decides, and commits only when the copy is restored.  A commit before the restore would save a round trip, but
every crash of the destination during a long restore would be in doubt.  The source does not decide, because the node
that is being drained would then hold the only verdict.  No timeout resumes a sealed copy, since the other one may be
running.
"""

from omcore.handoff.home import Home
from omcore.handoff.home_state import HomeState
from omcore.handoff.machine import Timer, Timing
from omcore.handoff.participant import Participant

__all__ = ["Home", "HomeState", "Participant", "Timer", "Timing"]
