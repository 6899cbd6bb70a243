"""Small utility modules that any package may import.

They are near the bottom of the layers so that the engine, the shim and the front ends can share one implementation of
each mechanism, rather than each having its own.  This file imports none of them, because commands that must start
quickly need only one or two.
"""
