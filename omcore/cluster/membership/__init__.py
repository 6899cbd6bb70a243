"""Who belongs to the cluster, who may sign that, and where members can be reached.

No server keeps the list of members.  Each node stores the whole signed roster and passes it on, and rosters merge to
the same result in any order.  The price is that a node that was away may have missed a removal, so it begins no work
until others have confirmed its roster.
"""
