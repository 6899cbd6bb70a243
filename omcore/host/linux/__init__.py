"""System calls and files of the kernel that Python has no functions for; firewalls and systemd."""
