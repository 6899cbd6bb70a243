"""Encrypted, authenticated packets between nodes.

Each engine listens on one socket and dials every node that it sends to; replies use the other node's connection.
`MAX_DIALS` and `MAX_INBOUND` bound the number of connections, whatever the cluster size.  Unknown keys are refused at
once, and unfinished handshakes after 3 s.

After a failed dial the next address is tried at once.  When all have failed, the transport backs off from about 1 s to
60 s, dropping and counting messages meanwhile.  A message from that node ends the wait.

TCP ends a connection whose other machine has not answered for 30 s.  An engine that was itself stalled for 25 s drops
all its connections.

ZeroMQ's CURVE names the sender by its key before a byte of ours is parsed.  An invitation is a one-time key of the same
kind, so there is neither a handshake of our own nor a lobby for strangers.  Packets may be dropped rather than queued,
because the layers above repeat whatever matters.
"""
