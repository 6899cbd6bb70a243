"""`omview doctor`, and the systemd service.

The doctor tries a feature where that is cheap and leaves no trace, and saves and restores a real program.  Judging by
version numbers would mislead, because distributions backport features and security policies forbid others.
"""
