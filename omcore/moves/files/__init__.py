"""Which files a job needs where it goes, and how they get there: compared, or shipped into its pod."""
