"""Gets a private CRIU for this user, without root and without a package manager."""
