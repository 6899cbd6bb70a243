# Only a later run has a count of restarts.
job --wrap 'echo ${SLURM_RESTART_COUNT-first}; [ "$SLURM_RESTART_COUNT" ] || { scontrol requeue $SLURM_JOB_ID; exec sleep 600; }'
