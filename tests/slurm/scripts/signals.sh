# Who gets a signal: the script, a program in a process group of its own, a step, and such a program in that step.
cat >listen <<'END'
#!/bin/bash
trap 'echo $1 $(cat round) >>heard' USR1
set -m
[ -z "$2" ] || bash listen $2 &
set +m
[ $1 != script ] || srun bash listen step inner &
touch ready.$1
until [ -e go ]; do sleep 0.1 & wait $!; done
wait
END
id=$(sbatch --parsable listen script plain)
await test -e ready.script -a -e ready.plain -a -e ready.step -a -e ready.inner
echo steps >round; scancel --signal=USR1 $id
await grep -qs step.steps heard
await grep -q inner.steps heard
echo batch >round; scancel --signal=USR1 --batch $id
await grep -q script.batch heard
touch go
ended $id
sort heard
id=$(sbatch --parsable --wrap 'trap "echo terminated >last; exit 5" TERM; touch began; sleep 600 & wait')
await test -e began
scancel $id
ended $id
cat last
