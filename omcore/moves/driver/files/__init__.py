"""What goes to a destination before a job: the offer of home's files, and saved copies of libraries."""
