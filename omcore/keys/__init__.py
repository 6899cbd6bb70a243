"""Proof of cluster membership: keys, passes, the roster and invitations (see docs/security.md)."""
