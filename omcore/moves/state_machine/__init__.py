"""The handoff protocol as pure state machines: `Home` (the authority) and `Participant` (source, dest, runner).

`table.py` holds the theory and all transitions.  Inputs, outputs, messages and records are plain frozen data.
"""

from omcore.moves.state_machine.home import Home
from omcore.moves.state_machine.home_state import HomeState
from omcore.moves.state_machine.machine import Timer, Timing
from omcore.moves.state_machine.participant import Participant

__all__ = ["Home", "HomeState", "Participant", "Timer", "Timing"]
