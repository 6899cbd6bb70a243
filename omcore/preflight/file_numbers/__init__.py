"""The device and inode numbers that a job compares, and whether a move changes them."""
