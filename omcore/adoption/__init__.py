"""Saves a process tree that has a living parent, and leaves a deputy in its place.  Parts use this too."""
