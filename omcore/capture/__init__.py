"""Saves and restores a process tree, with the state that CRIU loses."""
