# How jobs end, and how the commands tell that.
for command in true 'exit 3' 'kill -9 $$'; do
    id=$(sbatch --parsable --wrap "$command")
    ended $id
    scontrol show job $id | grep -o ' ExitCode=.*'
done
id=$(sbatch --parsable -J shown -n 2 --mem-per-cpu=50 -t 90 --no-requeue --comment=why -o out-%j --wrap 'touch began; sleep 600')
await test -e began
later=$(sbatch --parsable -d afterok:$id -t 5 --mem=1G --wrap true)
await sh -c "squeue -h -j $later -o %r | grep -q Dependency"
fields='JobId|JobName|UserId|GroupId|JobState|Reason|Requeue|Restarts|ExitCode|TimeLimit|NodeList|BatchHost|NumCPUs|NumTasks'
fields="$fields|CPUs/Task|MinMemory(CPU|Node)|Command|Comment|WorkDir|Std(In|Out|Err)"
{
    scontrol show job $id | tr ' ' '\n' | grep -E "^($fields)="
    scontrol -o show job $later | tr ' ' '\n' | grep -E "^(JobState|Reason|MinMemoryNode)="
    squeue -j $id -O Name,StateCompact,Reason
    squeue -j $id -O 'name:3|,state:.9,numcpus:,tres-per-node,numtasks,cpus-per-task,restartcnt,comment,command'
    squeue -j $id -o '%b %Z %k %U'
} | sed "s|$PWD|DIR|; s/\([=-]\)$id$/\1ID/"
scancel -v $later 2>&1 | sed "s/$later/ID/"
scancel $id
ended $id
scontrol show job 99999 2>&1 | grep -o 'slurm_load_jobs.*'
sinfo -a -o '%P %G %l %p %c' | grep -v '^main\|^urgent'
