"""What CRIU changes of open files, or cannot save."""
