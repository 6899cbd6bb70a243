"""Preflight checks, which determine whether a process can move before anything is changed."""
