"""The engine's side of a pod: start it, find it again, talk to its first process.

The engine reaches a shim through a socket in the pod's directory, rather than as its parent, so a new engine finds the
pods of the last one.  A job keeps its shim over an update.  Calls therefore only gain fields, and a shim confirms each
safeguard that a call asks for, instead of being asked for its version.
"""
