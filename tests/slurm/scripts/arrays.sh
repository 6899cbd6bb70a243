# Each task has a number of its own, by which the commands know it.
cat >task <<'END'
#!/bin/bash
[ "$(squeue -h -j $SLURM_JOB_ID -o %K -t R | grep -cx $SLURM_ARRAY_TASK_ID)" = 1 ] && known=known
echo $SLURM_ARRAY_TASK_ID $((SLURM_JOB_ID - SLURM_ARRAY_JOB_ID)) $known $(ls log-$SLURM_JOB_ID | wc -l) >>tasks
END
sbatch -Q -W -a 2-6:2%1 -o log-%j task
cat tasks
array=$(sbatch --parsable -a 1-2 --wrap 'echo $SLURM_JOB_ID >id.$SLURM_ARRAY_TASK_ID; until [ -e go ]; do sleep 0.1; done')
await test -s id.1 -a -s id.2
scontrol show job "$(cat id.1)" | grep -o 'ArrayTaskId=[0-9]*'
scancel ${array}_1
ended ${array}_1
touch go
ended ${array}_2
