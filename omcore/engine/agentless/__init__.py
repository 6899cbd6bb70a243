"""`omview --agentless`: machines that are watched through plain ssh, with nothing installed there.

Only `there.sh` runs there.  `login.py` sends it questions, `parse.py` parses the answers (pure), `machine.py` watches
one machine, and `engine.py` answers front ends like a read-only engine.
"""
