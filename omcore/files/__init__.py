"""Provides the files that a job needs on its destination, by comparing them or shipping them into its pod.

A job gets its home's files by default.  Letting it use the node's files of the same name was rejected, because it then
reads old inputs and leaves its results elsewhere, and still exits with 0.  sshfs was rejected too: its locks are local,
its times are cut to seconds, and an open file changes when home replaces it.
"""
