"""Charts that are finer than a cell."""
