"""The node: makes all parts, takes packets and requests, wakes the parts once a second."""
