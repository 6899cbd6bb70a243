"""Fork servers: processes that load their code once, and fork a child for each request of the engine.

There is one for pods, one for transfers, and the helper that acts as users.  Descriptor 0 of a server is a socket to
the engine.  Each request on it is one byte with descriptors, of which the first connects the child with the engine.
The server exits when the engine closes that socket; its children keep running.

A fork costs a fraction of Python's start, and the child shares most of its memory with its siblings.  So a fresh Python
for each pod or transfer was rejected.  The servers for pods and transfers start on first use and end when idle, so an
engine that runs and moves nothing does not pay for them.
"""
