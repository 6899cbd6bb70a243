"""Kinds of x86-64 processors, and which of them a job can use."""
