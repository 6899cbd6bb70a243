"""Builds what the project hands out."""
