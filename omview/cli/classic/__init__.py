"""The commands and the /proc files of openMosix, as other words for what omview does."""
