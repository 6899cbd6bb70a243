# Variables override the script, and the command line overrides both.
cat >script <<'END'
#!/bin/sh
#SBATCH -J script --mem=50 -t 9 --tasks-per-node=2 --nice=10
echo $SLURM_JOB_NAME $SLURM_MEM_PER_NODE $SLURM_NTASKS_PER_NODE ${SLURM_ARRAY_TASK_ID-single} $(squeue -h -j $SLURM_JOB_ID -o '%l %y')
END
job script
(export SBATCH_JOB_NAME=variable SBATCH_MEM_PER_NODE=100 SBATCH_TIMELIMIT=7 SBATCH_ARRAY_INX=7 SBATCH_OPTS=unread; job -t 5 script)
show='echo "$LIST|$QUOTED|$SLURM_TMPDIR|$OTHER"'
(export SLURM_TMPDIR=mine OTHER=other; job "--export=ALL,'LIST=a,b',QUOTED=\"x,y\"" --wrap "$show"; job --export=LIST=c --wrap "$show")
job --wrap 'readlink /proc/self/fd/0'
job --exclusive --wrap 'echo $SLURM_CPUS_ON_NODE $SLURM_JOB_CPUS_PER_NODE $SLURM_TASKS_PER_NODE ${SLURM_NTASKS-unset}'
job --exclusive -c 2 --wrap 'echo $SLURM_TASKS_PER_NODE'
job --mem=0 --wrap 'echo $SLURM_CPUS_ON_NODE ${SLURM_MEM_PER_NODE-unset}'
