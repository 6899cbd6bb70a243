"""Kinds of x86-64 processors, and which of them a job can use.

A job carries the history of the processors that it has seen, because a program chooses its instructions once and
remembers them.  CRIU's own check would refuse moves that work, and merely dropping it corrupts jobs silently.  A common
baseline is not safe alone either, since a program built with -march=native never asks.
"""
