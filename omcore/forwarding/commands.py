"""What the shim can ask of a worker's server."""

GO, BESIDE, STILL, CONNECT, SOCKET, NEED, WAIVE, WAIVE_ALL, FINISH, JOINED = (bytes([one]) for one in b"gbsconwafj")
"""The shim's commands.  A descriptor follows `CONNECT` and `SOCKET`; the others are answered.

`BESIDE` is `GO` for a worker that has mounted its job's real /tmp.  `JOINED`: it maps the original shared memory again.
"""
WHICH_HANDLE = 0x6F6D
"""An ioctl() that returns the deputy's descriptor for an open file."""
