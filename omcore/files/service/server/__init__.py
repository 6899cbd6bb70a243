"""Home's end of the file service."""
