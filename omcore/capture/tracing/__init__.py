"""Holds and stops threads by ptrace, makes system calls in them, and resumes the calls that this interrupted."""
