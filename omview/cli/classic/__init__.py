"""The commands and /proc files of openMosix, implemented on top of omview's requests."""
