"""What only lists need: a file to which their lines append, and their place on disk when they are old."""
