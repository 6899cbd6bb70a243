"""Wire formats: messages between nodes, requests from front ends, pod frames, and their encoding.

Released numbers and fields never change; a new field comes last and has a default.

That rule takes the place of asking how old the other side is, which would put a branch into every feature.
Nodes of different releases finish the work that they share and begin none.  Refusing all their messages was rejected,
because an updated node would count as lost, and its tasks would run twice.
"""
