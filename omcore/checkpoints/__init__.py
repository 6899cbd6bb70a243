"""Jobs on disk: checkpoints from which a lost job resumes, and jobs that the user saves or suspends."""
