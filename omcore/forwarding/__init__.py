"""Forwards a worker's calls on resources shared with its job to its deputy, which executes them.  Nothing is copied.

    worker -> FUSE -> its `server.py` -> both engines (`moves/parts/call_lines.py`) -> deputy (`host/injected/calls.c`)

Pipes become files of the server (`pipes.py`), calls on POSIX semaphores are sent to it (`semaphores.py`), and /tmp,
/var/tmp and /dev/shm are mounts that show the job's (`fuse_names.py`, `fuse_files.py`).  A call returns when it has
taken effect in the job, so the order of calls needs no rule.  `holdings.py` says what can be forwarded, `departure.py`
hands that to the deputy, and `images.py` makes CRIU restore the server's files in its place.  `forwarder.py` is the
shim's end of the server.  `foreign.py` guards against other users' files, and `network_files.py` orders files on NFS
with the calls.  `memory/` adds shared memory, on request.
"""
