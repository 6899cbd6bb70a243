"""A worker is a part whose calls on what it shares with its job are made there, by its deputy.  Nothing is copied.

    worker -> FUSE -> `server.py` in its pod -> the two engines (`parts/call_lines.py`) -> deputy (`parts/calls.c`)

Pipes become files of the server (`pipes.py`), calls on POSIX semaphores are led to it (`semaphores.py`), and /tmp,
/var/tmp and /dev/shm are mounts that show the job's (`names.py`, `files.py`).  A call returns when it has taken effect
in the job, so the order of calls needs no rule.  `holdings.py` says what can be forwarded, `departure.py` hands that to
the deputy, and `images.py` makes CRIU restore the server's files in its place.  `forwarder.py` is the shim's end of the
server.  `memory/` adds shared memory, on request.
"""
