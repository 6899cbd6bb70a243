"""Signals, and the reports of stopped children."""
