"""The comparison before the commit: a restored copy must equal the original, or it does not run.

The source takes a *fingerprint* of the stopped original, which travels among the images.  The destination takes one of
the restored, still stopped copy.  Neither knows any particular fault: they list what the kernel shows.  A difference
is accepted only if `expected.py` has a row for it.

    check.py         what the source and the destination call
    fingerprint.py   processes, threads and mappings; the file among the images
    descriptors.py   open files
    messages.py      unread messages in unix sockets
    databases.py     open SQLite databases, whose inode numbers count
    contents.py      checksums of files without a name, and of memory
    compare.py       the differences between two fingerprints
    clock_patch.py   the patch that lets CPU clocks continue, which follows the comparison
    rehearsal.py     images for a trial restore on the source
    expected.py      what a move may change, with the reasons

A fingerprint holds facts by name, and only those that both sides name are compared.  So nodes with different kernels
or versions of omview can be compared, and a stored checkpoint stays valid.  A fact whose meaning changes needs a new
name.
"""
