"""The device and inode numbers that a job compares, and whether a move changes them.

Linux has no call that gives a file these numbers, so a move cannot carry them.  Refusing every job whose files get
other numbers would refuse nearly all, although most programs never notice.  So the checks look for the signs of a
program that compares them, and name that loss.
"""
