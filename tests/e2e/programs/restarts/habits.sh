# Ways in which long scripts keep their results.  The argument is a habit's name.
set -e

# Wait at step 5 until the test says "go", and at the last one until it says "hurry".
pace() {
    case $1 in 5) awaited=go ;; 39) awaited=hurry ;; *) awaited=. ;; esac
    until [ -e "$SIGNS/$awaited" ]; do sleep 0.5; done
    [ "$1" -le 5 ] || [ -e "$SIGNS/hurry" ] || sleep 0.3
}
steps() { for step in $(seq 0 39); do pace "$step"; "$@"; done; }

cycle() {
    mkdir "cycle$step"
    cp value "cycle$step/in"
    (cd "cycle$step" && echo $(($(cat in) * 7 % 1009)) >out)
    cp "cycle$step/out" value
    cat value >>summary
}
directory_for_each_cycle() { echo 1 >value; steps cycle; }

numbers() { seq "$step" 3000; }
compressed_output() { steps numbers | gzip -n >numbers.gz; }

row() { echo "$step" >>"$1"; }
among_many_files() { seq -f input%g 3000 | xargs touch; mkdir out; steps row out/table; }
table_outside() { mkdir ../results; steps row ../results/table; }

replace() { { cat state; echo "$step"; } >next; mv next state; }
large_state() { head -c 5000000 /dev/zero >state; steps replace; }

"$1"
