"""Drives an adoption: holds the process, checks it, and restores it as a job."""
