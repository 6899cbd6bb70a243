"""Small modules that every subject may use."""
