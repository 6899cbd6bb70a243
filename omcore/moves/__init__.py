"""Moving a job or a part of it: the checks beforehand, the protocol, and the transfer of memory and files.

A node that cannot be dialled is asked to connect to the source instead (`transfer/dial_direction.py`).  As a home,
it connects to the runner of a job that uses its files or network (`driver/reverse_connections.py`).

All that can be checked or fetched is done while the job still runs, because its user waits only for the freeze.  The
original is kept until the copy has resumed.  Killing it before the commit was rejected as the usual way, since there
would be no way back if the destination died.
"""
