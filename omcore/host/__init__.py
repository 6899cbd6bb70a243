"""This machine: its kernel, processor, sensors, accounts and CRIU."""
