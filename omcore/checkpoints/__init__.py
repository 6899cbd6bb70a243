"""Jobs on disk: checkpoints from which a lost job resumes, and jobs that the user saves or suspends.

A checkpoint is a move that is rolled back after its dump, so it carries the same state as a move.  CRIU's
--leave-running was rejected, because it would miss the cut through the job's pipes and terminal.  Compressing,
encrypting and sending come after the freeze, so that the job stands still only for the dump.
"""
