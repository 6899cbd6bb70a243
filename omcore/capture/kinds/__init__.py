"""The kinds of state that CRIU loses or changes.  `omcore/capture/state.py` lists them.

Each kind is a module of its own with the same few steps (`omcore/capture/kind.py`), rather than a branch in the dump
and another in the restore.  So its saving, restoring and rollback are read together, and the tests that inject faults
find a new kind automatically.  No code is shared with `compare/`, because a mistake in shared code would pass the
comparison.
"""
