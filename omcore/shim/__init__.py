"""The first process of a pod: holds the job's streams, runs CRIU, outlives the engine."""
