"""The kernel's interfaces for links, routes, sockets and the firewall."""
