"""What a node measures of itself: load, processes, jobs, hardware, and who is logged in."""
