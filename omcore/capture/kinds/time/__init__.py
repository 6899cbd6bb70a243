"""Timers that send signals."""
