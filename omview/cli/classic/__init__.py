"""The commands and /proc files of openMosix, implemented on top of omview's requests.

They translate to ordinary requests rather than having a way of their own into the engine, so the same checks hold.
They are installed only on request, and the files come from a FUSE process rather than from a changed kernel, which
openMosix needed.
"""
