"""Small utility modules that any package may import."""
