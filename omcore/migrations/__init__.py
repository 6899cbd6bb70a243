"""Turns what earlier releases have stored into today's form.  Whatever any release has stored must still open.

There is one module for each format that has changed.  It says which release wrote the old form, and is called at the
one place where such a file is read.  It works on plain values, since today's types do not fit the old form.  Where an
old file lacks something that cannot be worked out, the result says so, and the code that reads it handles that case.

A field that was added with a default needs no migration, if the default is true of the old files.

The releases are 5f3bac1, 9fb4ecb, e597673c, 1b011be7 and 0.2.0.  `tests/released` has the state that each has written.
"""
