"""The command line: one module for each family of commands, imported only when one of them is used.

Most of a short command's time is Python's imports, so the root holds a table of names instead of importing all
commands.  For the same reason tables are laid out here rather than by a library.
"""
