"""How members find each other's addresses: local network, list of peers, openmosix.map.  It never admits anybody."""
