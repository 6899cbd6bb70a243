"""`omview doctor`, and the systemd service."""
