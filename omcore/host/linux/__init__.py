"""Linux system calls and kernel files that Python does not wrap, and helpers for firewalls and systemd."""
