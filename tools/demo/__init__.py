"""The demo, and the pictures of it."""
