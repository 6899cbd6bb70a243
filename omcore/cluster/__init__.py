"""How nodes find, trust and talk to each other.

Finding and trusting are kept apart: `discovery/` only suggests addresses, `membership/` decides who belongs, and
`transport/` refuses all others.  A secret shared by all nodes was rejected, because one stolen node could then admit
others and could not be cut off alone.
"""
