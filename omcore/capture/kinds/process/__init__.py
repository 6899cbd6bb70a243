"""Limits, priorities and security labels."""
