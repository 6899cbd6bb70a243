# Steps wait for the cores and the memory of their job.  Each step stays until as many run as there is room for.
cat >step <<'END'
#!/bin/bash
touch on.$$
until [ -e full ] || [ $(echo on.* | wc -w) -ge $1 ]; do sleep 0.05; done
touch full; sleep 0.5; echo on.* | wc -w >>counts; rm on.$$
END
cat >script <<'END'
#!/bin/bash
farm() {
    rm -f full counts
    for _ in 1 2 3 4; do srun "${@:2}" bash step $1 & done
    wait
    echo "${*:2}: $(wc -l <counts) steps, $(sort -n counts | tail -1) at once"
}
farm 2 -n 1 --exclusive
farm 1 -n 1 -c 2
farm 1 -n 1 --exact --mem=150
farm 4 -n 1 --overlap --mem=10
END
job -n 2 --mem-per-cpu=100 script
