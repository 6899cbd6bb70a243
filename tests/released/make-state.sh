#!/usr/bin/env bash
# Make a realistic state of an omview cluster of two, with the omview that is first in PATH, and pack it:
#   make-state.sh OUT.tar.xz          (Linux, root, tmux, xz, sqlite3 of Python; takes three minutes)
# Nothing outside the lab and one temporary directory is touched. All data is invented; the keys are of nodes that
# ended with the lab. state_check.py starts an engine on a copy of what comes out.
set -eu
# A queued list stores its whole environment, so leave the caller's behind.
[ -n "${CLEAN:-}" ] || exec env -i CLEAN=1 HOME=/ LANG=C.UTF-8 TERM=xterm CRIU_FROM="${CRIU_FROM:-}" PATH="$(dirname "$(command -v omview)"):/usr/bin:/bin:/usr/sbin" bash "$0" "$@"
out=$(realpath -m "$1")
work=$(mktemp -d)
lab=made$$
export HOME=$work/home XDG_RUNTIME_DIR=$work/run XDG_STATE_HOME=$work/home/.local/state
export XDG_CONFIG_HOME=$work/home/.config XDG_DATA_HOME=$work/home/.local/share
mkdir -p "$HOME" "$XDG_RUNTIME_DIR" && chmod 700 "$XDG_RUNTIME_DIR"
cd "$HOME"
trap 'omview lab down --name $lab || true; tmux -L $lab kill-server 2>/dev/null || true; rm -rf "$work"' EXIT
mkdir -p "$XDG_DATA_HOME/omview"
if [ -n "${CRIU_FROM:-}" ]; then cp -a "$CRIU_FROM" "$XDG_DATA_HOME/omview/criu"; else omview doctor --fix >/dev/null || true; fi

omview lab up -n 2 --name $lab \
    --set 'alerts = ["load>30 for 60s -> notify", "jobs mem>8G -> mark"]' --set 'max_guests = 12' \
    --set 'grant_sync = true' --set 'keep_log_bytes = 65536' --set 'keys.job.lock = "L"' >/dev/null
on() { local node=$1; shift; omview lab exec --name $lab "$node" -- "$@"; }

# jobs that ended, with what they printed on each of their streams
on node1 omview run --name printed -- sh -c 'echo first line; echo "grün, 漢字"; echo to stderr >&2' >/dev/null 2>&1
on node1 omview run --name failed -- sh -c 'echo it went wrong; exit 3' >/dev/null || true
on node1 omview run --name long -- sh -c 'seq 20000' >/dev/null           # more than is kept: its end counts
# a list that has ended, with one failure
printf '%s\n' 'echo one' 'echo two; exit 4' 'echo three' >"$HOME/list"
on node1 omview run --detach --name sweep --each list >/dev/null
on node1 omview wait sweep >/dev/null 2>&1 || true
# jobs that run: at home, away, a guest, one with files that came along, wishes, locks
on node1 omview run --detach --name counts -- sh -c 'i=0; while :; do i=$((i+1)); echo $i; sleep 1; done'
on node1 omview run --detach --name stays --not node2 --priority 3 --max-moves 2 -- sleep 100000
on node1 omview lock stays
on node2 omview run --detach --name guest -- sh -c 'while :; do date; sleep 2; done'
on node1 omview run --detach --name saved --checkpoint 1h --restart ask --only node1,node2 -- sleep 100000
on node1 omview lock saved
on node1 omview checkpoint saved
on node2 mkdir -p /tmp/own
on node1 sh -c 'mkdir -p /tmp/own && cp "$(command -v sleep)" /tmp/own/program'
on node1 omview run --detach --name ships --files ship -- /tmp/own/program 100000
sleep 1
on node1 omview migrate counts node2
on node1 omview migrate ships node2
on node2 omview migrate guest node1
# what people set
on node1 omview node node1 speed 1.25 max-guests 5
on node1 omview node node2 stay on
# the cluster key's backup, a second keyholder, an invitation, a drain and its end, a recording
on node1 sh -c 'printf "state fixture\n" | omview key export "$HOME/cluster-key.backup"'
on node1 omview key share node2
on node1 omview invite >/dev/null
on node1 omview run --detach --name burns -- sh -c 'i=0; while [ $i -lt 2000000 ]; do i=$((i+1)); done'
on node1 omview record --for 15s "$HOME/recording.json"
on node2 omview run --detach --name leaves -- sleep 100000
on node1 omview lock counts
on node1 omview lock ships
on node1 omview drain node2 || true        # two are locked and stay, one leaves
# a saved view, a layout and a theme, made in the app
tmux -L $lab -f /dev/null new-session -d -x 140 -y 40 "omview lab exec --name $lab node1 -- omview"
key() { tmux -L $lab send-keys "$@" || true; sleep 0.7; }
sleep 4
key 3; key /; key -l 'job'; key Enter; key v; key -l 'my jobs'; key Enter; key t; key C-t; key 1; key w; key q
sleep 65   # a whole minute of history

for node in node1 node2; do
    on $node omview jobs --all --json >"$work/$node-jobs.json"
done
on node1 omview nodes --json >"$work/nodes.json"
on node1 omview key show --json >"$work/keys.json"
on node1 omview checkpoints --json >"$work/checkpoints.json"
on node1 omview tasks sweep --json >"$work/tasks.json"
for node in node1 node2; do on $node omview serve --stop >/dev/null; done
mkdir "$work/pack"
for node in node1 node2; do
    mkdir "$work/pack/$node"
    on $node sh -c 'cd "$XDG_STATE_HOME"/omview/*/ && tar -c --exclude=./run --exclude=./lock .' | tar -x -C "$work/pack/$node"
    on $node sh -c 'cat "$XDG_CONFIG_HOME"/omview/config.toml' >"$work/pack/$node/../$node.toml"
done
cp "$HOME/cluster-key.backup" "$HOME/recording.json" "$work/pack/"
cp "$work"/*.json "$work/pack/"
omview version --json >"$work/pack/version.json"

# A month of history as the engine writes it: a row a minute, two nodes, the six busiest programs.
"$(head -1 "$(command -v omview)" | cut -c3-)" - "$work/pack/node1/history.sqlite" <<'PY'
import math, random, sqlite3, sys
db = sqlite3.connect(sys.argv[1])
rows = db.execute("select at, nodes from minute order by at").fetchall()
busy = db.execute("select at, programs from busiest order by at").fetchall()
first, figures = rows[-1]
some = random.Random(1)
size = len(figures) // 2          # of one node: number, load in hundredths, then bytes that are left alone
made = []
for back in range(1, 28 * 1440):
    at = rows[0][0] - 60 * back
    blob = b""
    for node in range(2):
        one = bytearray(figures[node * size:(node + 1) * size])
        load = int(100 * (1 + node * 0.4 + math.sin(at / 13751)) + some.randrange(20))
        one[2:4] = load.to_bytes(2, "little")
        blob += bytes(one)
    made.append((at, blob))
db.executemany("insert or ignore into minute values (?, ?)", made)
db.executemany("insert or ignore into busiest values (?, ?)", [(at, busy[-1][1]) for at, _ in made[::10]])
db.executemany("insert into event values (?, ?, ?, ?)",
               [(made[i][0] + 7.5, "load", "node2", "an invented event") for i in range(0, len(made), 997)])
db.commit()
db.execute("vacuum")
PY
grep -rl "$work" "$work/pack" | while read -r file; do
    case $file in
    *.json | *.log | *.toml) sed -i "s#$work#/home/fixture#g" "$file" ;;
    esac
done
date +%s >"$work/pack/made"
tar -C "$work/pack" --owner=0 --group=0 -c . | xz -9 >"$out"
ls -l "$out"
