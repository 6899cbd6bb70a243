"""Installing omview and CRIU on another machine through ssh.

The wheels are made from the files that run here and are sent through ssh, rather than fetched there from a registry.
So the other machine gets the same build, which nodes need in order to work together, and usually needs no network of
its own.
"""
