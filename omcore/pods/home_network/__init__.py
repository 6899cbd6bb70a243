"""`run --net home`: a job's network lives at its home, so its connections survive every move.

    job -- tap -- carrier ===== encrypted line ===== gateway -- passt -- sockets of the job's owner
           on the node that runs it                  at home

Carriers and gateways live in the *relay*, one process for each user of a node, which outlives the engine.

An unmodified passt turns the job's frames into ordinary sockets of its owner, so no root is needed, and the other end
of a connection sees no move.  The frames pass through the relay even while the job is at home.  Attaching passt
directly there was rejected, since it saves little CPU time and would need a switch at each move.
"""
