"""`run --net home`: a job's network lives at its home, so its connections survive every move.

    job -- tap -- carrier ===== encrypted line ===== gateway -- passt -- sockets of the job's owner
           on the node that runs it                  at home

Carriers and gateways live in the *relay*, one process for each user of a node, which outlives the engine.
"""
