"""Jobs: how one starts, what is stored of it, and whose it is.  `home/` and `runner/` are its two ends."""
