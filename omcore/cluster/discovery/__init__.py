"""How members find each other's addresses: local network, list of peers, openmosix.map.  It never admits anybody.

Anybody on a network can forge an announcement, so what is found here is only a hint for an address, and the transport's
handshake is the proof.  Announcements hold a changing mark instead of a name or key, so that a stranger cannot follow a
machine from one network to the next.
"""
