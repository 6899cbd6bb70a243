"""`omview --agentless`: machines that are watched through plain ssh, with nothing installed there.

Only `there.sh` runs there.  `login.py` sends it questions, `parse.py` parses the answers (pure), `machine.py` watches
one machine, and `engine.py` answers front ends like a read-only engine.

The other machine only prints its files, and all parsing happens here, so it needs nothing but a shell.  The stand-in
speaks the engine's own protocol, so the app and the commands need no second way to get their data.
"""
