"""`make test-processors`: jobs move between this machine's processor and those that QEMU plays."""
