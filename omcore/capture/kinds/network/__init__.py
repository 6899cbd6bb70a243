"""Sockets and their connections.

Stopping a job does not stop its sockets, since the kernel keeps sending.  So it is not enough to save each socket in
turn, as CRIU does: bytes that pass in between would be in no image.  These kinds cut the traffic first, and keep
whatever a rollback needs, such as the file of a bound socket, until the copy has resumed.
"""
