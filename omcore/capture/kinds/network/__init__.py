"""Sockets and their connections."""
