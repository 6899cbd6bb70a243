"""Turns a running process into a job, and leaves a deputy in its place."""
