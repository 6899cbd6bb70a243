"""Proof of cluster membership: keys, passes, the roster and invitations (see docs/design/security.md)."""
