"""Acting as one of the machine's users, so that the kernel decides what is allowed."""
