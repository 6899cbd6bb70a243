"""Gets a private CRIU for this user, without root and without a package manager.

Many distributions have no CRIU that is new enough, and building it takes a compiler.  So Debian's is unpacked with its
own C library, which lets it run on any distribution.  Debian's signature is checked here rather than by apt or gpgv,
since a machine may have neither.
"""
