"""The kernel's interfaces for links, routes, sockets and the firewall.

Netlink is spoken directly.  omview needs only a few requests, and a library for it would take over 100 ms to import and
several megabytes of memory.  Sockets are asked through borrowed descriptors where that is allowed, because /proc/net is
slow and shows only one network namespace.
"""
