"""Acting as one of the machine's users, so that the kernel decides what is allowed.

A child process takes on the user's groups, gid and uid for good, and only then acts.  Acting as root after checking the
permissions ourselves was rejected, because that would repeat the kernel's rules, and each difference would be a hole.
An engine of one user runs the same steps directly.
"""
