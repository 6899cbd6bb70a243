# Steps have numbers, files and variables of their own.
cat >script <<'END'
#!/bin/sh
srun -n 1 printenv SLURM_STEP_ID
srun -n 2 -c 1 printenv SLURM_STEP_ID SLURM_CPUS_PER_TASK | sort
srun -n 2 -o step-%s-%t sh -c 'echo $SLURM_PROCID $(($$ - SLURM_TASK_PID))'; grep . step-*
echo line >input
srun -n 2 -l -i input cat | sort
echo line | srun -n 2 -l -i 1 cat
echo line | srun -n 2 -i none cat
A=1 B=2 srun -n 1 --export=A,C=3 /bin/sh -c 'echo $A-$B-$C'
SRUN_CPUS_PER_TASK=2 srun -n 1 printenv SLURM_CPUS_PER_TASK
srun -n 3 --overcommit echo crowded
for more in '-n 3' '-n 1 -c 3' --mem=1G --gres=gpu:1; do srun $more true 2>/dev/null; echo "$more: $?"; done
srun -n 2 sh -c 'exit $((3 + SLURM_PROCID))'; echo $?
srun -n 2 -K sh -c '[ $SLURM_PROCID = 1 ] || exec sleep 600; exit 3'; echo $?
srun -n 2 ./missing 2>/dev/null; echo $?
END
job -n 2 --mem-per-cpu=100 script
