"""The programs of `make test-kinds`, as people start them: one row each.

A row's command is for bash, in a directory of its own.  It works until it has read a line from standard input, which
comes when all moves are over, or for some ten seconds.  What it prints and the files it leaves must then be the same as
without omview, byte for byte.
"""

from __future__ import annotations

import msgspec


class Program(msgspec.Struct, frozen=True, kw_only=True):
    """One row of the table."""

    name: str
    about: str
    command: str
    alive: tuple[str, ...]  # programs of it, by name, that must be the same processes after each move
    packages: str = ""  # of Debian
    pypi: str = ""  # from PyPI
    conda: str = ""  # from conda-forge, for what Debian lacks
    prepare: str = ""  # for bash: makes what the program works with
    compare: str = (
        ""  # for bash, when it has ended: prints what must be the same of its files (/tmp is $HOST/tmp); "": all
    )
    ready: str = ""  # a file that a slow starter makes when its real work begins; the second move waits for it
    options: str = ""  # of `omview run`
    terminal: bool = False  # it wants one; what it draws is not compared
    typed: tuple[str, str] = ("", "go\n")  # before the moves, after them
    only: str = ""  # "user" or "root": it refuses to work for the other
    truth: str = ""  # codes of the reasons for which it really cannot move
    barred: str = ""  # its error message where it needs rights that an ordinary user's job does not get
    light: bool = False  # runs in make test-rest
    seconds: float = 120.0


MEDIA = (
    Program(
        name="ffmpeg",
        about="ffmpeg, live H.264 with two threads",
        packages="ffmpeg",
        alive=("ffmpeg",),
        command="ffmpeg -nostdin -v error -re -f lavfi -i testsrc2=s=640x360:d=30 -threads 2 -bitexact out.mkv",
    ),
    Program(
        name="imagemagick",
        about="ImageMagick",
        packages="imagemagick",
        alive=("convert",),
        command="convert -seed 1 -size 1200x1200 plasma: -blur 0x40 -paint 6 -emboss 3 out.ppm",
    ),
    Program(
        name="povray",
        about="POV-Ray",
        packages="povray",
        alive=("povray",),
        prepare="""cat >a.pov <<'END'
camera { location <0,2,-6> look_at 0 } light_source { <9,9,-9> rgb 1 } plane { y, -1 pigment { checker } }
#declare N = 0; #while (N < 60) sphere { <mod(N,10)-5, int(N/10)-1, 2>, 0.45 texture { pigment { rgb <1,N/60,0> }
finish { reflection 0.5 } } } #declare N = N + 1; #end
END""",
        command="povray a.pov +W700 +H500 +A0.1 -D +FP +Oout.ppm 2>/dev/null",
        compare="grep -av '^#' out.ppm | md5sum",
    ),
    Program(
        name="sox",
        about="SoX",
        packages="sox",
        alive=("sox",),
        command="{ head -c 9000000 /dev/zero; read go; head -c 9000000 /dev/zero; } |"
        " sox -R -t raw -r 44100 -e signed -b 16 -c 2 - out.wav synth sine 440 reverb",
    ),
    Program(
        name="ghostscript",
        about="Ghostscript",
        packages="ghostscript",
        alive=("gs",),
        command="{ echo '10 10 moveto 90 90 lineto stroke showpage'; read go; echo '9 90 moveto 90 9 lineto stroke showpage quit'; }"
        " | gs -q -dNOPAUSE -sDEVICE=ppmraw -r72 -sOutputFile=%d.ppm -",
    ),
    Program(
        name="graphviz",
        about="Graphviz",
        packages="graphviz",
        alive=("dot",),
        command="{ echo 'digraph { a -> b }'; read go; echo 'digraph { b -> c }'; } | dot -Tplain",
    ),
    Program(
        name="pandoc",
        about="pandoc",
        packages="pandoc",
        alive=("pandoc",),
        command="{ seq -f '# Chapter %.0f' 500; read go; seq -f '# Annex %.0f' 500; } | pandoc -f markdown -t html",
    ),
    Program(
        name="lame",
        about="LAME, which seeks in its MP3 file at the end",
        packages="lame",
        alive=("lame",),
        command="{ seq 300000; read go; seq 300000; } | lame --quiet -r - a.mp3",
    ),
    Program(
        name="tesseract",
        about="Tesseract, reading pages",
        packages="tesseract-ocr tesseract-ocr-eng ghostscript",
        alive=("tesseract",),
        prepare="""echo '/Courier findfont 30 scalefont setfont 20 40 moveto (A page of text) show showpage' |
gs -q -dNOPAUSE -dBATCH -sDEVICE=pgmraw -g400x100 -sOutputFile=a.pgm -""",
        command="{ echo a.pgm; read go; echo a.pgm; } | tesseract -c stream_filelist=true - text",
    ),
)

NUMBERS = (
    Program(
        name="octave",
        about="GNU Octave",
        packages="octave",
        alive=("octave-cli",),
        command="octave-cli -q work.m & read go; touch stop; wait $!",
        prepare="""cat >work.m <<'END'
rand("seed", 1); a = rand(200); first = svd(a);
while !exist("stop", "file") assert(svd(a) == first); pause(0.05); end
printf("%.9g\\n", sum(first))
END""",
    ),
    Program(
        name="r",
        about="R",
        packages="r-base-core",
        alive=("R",),
        command="R --vanilla -s -f work.R & read go; touch stop; wait $!",
        prepare="""cat >work.R <<'END'
set.seed(1); m <- matrix(rnorm(40000), 200); first <- svd(m)$d
while (!file.exists("stop")) { stopifnot(svd(m)$d == first); Sys.sleep(0.05) }
cat(sum(first), rnorm(1), "\\n")
END""",
    ),
    Program(
        name="gnuplot",
        about="gnuplot, fed by a pipe",
        packages="gnuplot-nox",
        alive=("gnuplot",),
        command="{ echo 'set term svg; set output \"o.svg\"; set multiplot layout 1,2; plot sin(x)'; read go;"
        " echo 'splot cos(x*y); unset multiplot'; } | gnuplot",
    ),
    Program(
        name="scipy",
        about="SciPy with threads of BLAS",
        packages="python3-scipy",
        alive=("python3",),
        command="python3 work.py & read go; touch stop; wait $!",
        prepare="""cat >work.py <<'END'
import os, time, numpy, scipy.linalg
a = numpy.random.default_rng(1).random((300, 300)); first = scipy.linalg.eigvals(a)
open("ready", "w").close()
while not os.path.exists("stop"): assert abs(scipy.linalg.eigvals(a) - first).max() < 1e-6; time.sleep(0.1)
print(round(abs(first).max(), 6))
END""",
        ready="ready",
    ),
    Program(
        name="pandas",
        about="pandas, a large table read in pieces",
        packages="python3-pandas",
        alive=("python3",),
        command="""{ cat t.csv; read go; tail -n +2 t.csv; } | python3 -c '
import pandas, sys
parts = [part.groupby("b").a.sum() for part in pandas.read_csv(sys.stdin, chunksize=5000)]
print(pandas.concat(parts).groupby(level=0).sum().to_csv())'""",
        prepare="echo a,b >t.csv; seq 30000 | awk '{ print $1 \",\" $1 % 7 }' >>t.csv",
    ),
    Program(
        name="scikit-learn",
        about="scikit-learn with n_jobs=2",
        packages="python3-sklearn",
        alive=("python3",),
        command="python3 work.py",
        prepare="""cat >work.py <<'END'
import os, select, sys, numpy
from joblib import Parallel, delayed
from sklearn.ensemble import RandomForestClassifier
from sklearn.model_selection import cross_val_score
rng = numpy.random.default_rng(1); x = rng.random((1500, 100)); y = x[:, 0] + x[:, 1] > 1; first = None
while True:
    told = select.select([0], [], [], 0)[0]
    scores = cross_val_score(RandomForestClassifier(2, random_state=1), x, y, cv=2, n_jobs=2).tolist()
    total = sum(Parallel(n_jobs=2)(delayed(numpy.sum)(x) for _ in range(4)))  # x is shared by a file in memory
    first = first or (scores, total); assert (scores, total) == first
    if told: break
print(first)
END""",
    ),
    Program(
        name="gromacs",
        about="GROMACS, molecular dynamics",
        packages="gromacs",
        alive=("gmx",),
        prepare="""printf '#include "oplsaa.ff/forcefield.itp"\\n#include "oplsaa.ff/spc.itp"\\n[system]\\nw\\n[molecules]\\n' >t.top
gmx -quiet solvate -cs spc216 -box 2.5 2.5 2.5 -o w.gro -p t.top
printf 'integrator=md\\nnsteps=4000\\ndt=0.001\\nnstenergy=100\\ncutoff-scheme=Verlet\\nrcoulomb=1\\nrvdw=1\\n' >m.mdp
gmx -quiet grompp -f m.mdp -c w.gro -p t.top -o r.tpr -maxwarn 5; rm -f mdout.mdp""",
        command="gmx -quiet mdrun -s r.tpr -nt 1 -reprod -nsteps 4000 2>/dev/null",
        compare="tail -n +4 confout.gro | md5sum",
    ),
    Program(
        name="polars",
        about="polars",
        pypi="polars",
        alive=("python3",),
        command="python3 work.py & read go; touch stop; wait $!",
        prepare="""cat >work.py <<'END'
import os, time, polars
t = polars.DataFrame({"a": range(200000)}).with_columns(b=polars.col("a") % 7)
def work(): return t.group_by("b").agg(polars.col("a").sum()).sort("b").rows()
first = work()
open("ready", "w").close()
while not os.path.exists("stop"): assert work() == first; time.sleep(0.1)
print(first)
END""",
        ready="ready",
    ),
    Program(
        name="pytorch",
        about="PyTorch, training a small net",
        pypi="torch==2.13.0",
        alive=("python3",),
        command="python3 work.py & read go; touch stop; wait $!",
        prepare="""cat >work.py <<'END'
import os, time, torch
def train():
    torch.manual_seed(1); x = torch.rand(500, 50); y = x.sum(1, keepdim=True)
    net = torch.nn.Sequential(torch.nn.Linear(50, 100), torch.nn.ReLU(), torch.nn.Linear(100, 1))
    steps = torch.optim.Adam(net.parameters())
    for _ in range(50): steps.zero_grad(); loss = ((net(x) - y) ** 2).mean(); loss.backward(); steps.step()
    return loss.item()
first = train()
open("ready", "w").close()
while not os.path.exists("stop"): assert train() == first; time.sleep(0.1)
print(first)
END""",
        ready="ready",
    ),
    Program(
        name="lightgbm",
        about="LightGBM",
        packages="libgomp1",
        pypi="lightgbm numpy",
        alive=("python3",),
        command="python3 work.py & read go; touch stop; wait $!",
        prepare="""cat >work.py <<'END'
import os, time, numpy, lightgbm
x = numpy.random.default_rng(1).random((2000, 20)); y = x[:, 0] * 2 + x[:, 1]
o = {"verbose": -1, "num_threads": 2, "deterministic": True, "force_row_wise": True}
def work(): return lightgbm.train(o, lightgbm.Dataset(x, y), 20).predict(x[:5]).tolist()
first = work()
open("ready", "w").close()
while not os.path.exists("stop"): assert work() == first; time.sleep(0.1)
print(first)
END""",
        ready="ready",
    ),
    Program(
        name="numba",
        about="Numba",
        packages="python3-numba",
        alive=("python3",),
        command="/usr/bin/python3 work.py & read go; touch stop; wait $!",
        prepare="""cat >work.py <<'END'
import os, time, numba
@numba.njit
def work(n):
    s = 0
    for k in range(n): s = (s * 31 + k) % 1000003
    return s
first = work(9999999)
open("ready", "w").close()
while not os.path.exists("stop"): assert work(9999999) == first; time.sleep(0.1)
print(first)
END""",
        ready="ready",
    ),
    Program(
        name="pari",
        about="PARI/GP",
        packages="pari-gp",
        alive=("gp",),
        command="{ echo 'a=factor(2^128+1)'; read go; echo 'a; polroots(x^5-x+1)'; } | gp -q -f",
    ),
    Program(
        name="maxima",
        about="Maxima",
        packages="maxima",
        alive=("maxima",),
        command="{ echo 'a: expand((x+1)^9);'; read go; echo 'factor(a); integrate(a, x);'; } | HOME=$PWD maxima --very-quiet",
        compare="true",
    ),
    Program(
        name="ngspice",
        about="ngspice, a circuit in two runs",
        packages="ngspice",
        alive=("ngspice",),
        prepare="printf 'rc\\nv1 a 0 sin(0 1 1k)\\nr1 a b 1k\\nc1 b 0 1u\\n.end\\n' >a.cir",
        command="{ echo 'tran 1u 20m'; read go; echo 'tran 1u 30m'; echo 'wrdata out tran1.v(b) v(b)'; echo quit; } |"
        " ngspice -p a.cir >log 2>&1",
        compare="md5sum out",
    ),
    Program(
        name="iverilog",
        about="Icarus Verilog, writing a trace",
        packages="iverilog",
        alive=("vvp",),
        prepare="""cat >a.v <<'END'
module a; reg [31:0] r = 1; integer c;
task turn; repeat (20000) #1 r = r * 1103515245 + 12345; endtask
initial begin $dumpfile("a.vcd"); $dumpvars(0, r); turn; c = $fgetc(32'h8000_0000); turn; $display(r); end
endmodule
END
iverilog -o a a.v""",
        command="vvp a",
        compare="tail -n +4 a.vcd | md5sum",
    ),
    Program(
        name="stockfish",
        about="Stockfish in a search with two threads",
        packages="stockfish",
        alive=("stockfish",),
        command="""{ printf 'setoption name Threads value 2\\nposition fen 6k1/5ppp/8/8/8/8/5PPP/R5K1 w - - 0 1\\ngo infinite\\n'
read go; until grep -qs 'score mate 1' log; do sleep 0.1; done; printf 'stop\\nquit\\n'; } | stockfish | tee log | grep -o '^bestmove ....'; rm log""",
    ),
)

PACKERS = (
    Program(
        name="tar-zstd",
        about="tar with zstd",
        packages="zstd",
        alive=("zstd",),
        prepare="mkdir d; for n in $(seq 300); do seq $n 2000 >d/$n; done",
        command="{ tar -c --sort=name --owner=0 --group=0 d; read go; seq 99999; } | zstd -q -6 -o a.tar.zst",
    ),
    Program(
        name="gzip",
        about="gzip in a pipe",
        alive=("gzip",),
        command="{ seq 400000; read go; seq 400000; } | gzip -9 >a.gz",
        light=True,
    ),
    Program(
        name="xz",
        about="xz with two threads",
        packages="xz-utils",
        alive=("xz",),
        command="{ seq 400000; read go; seq 400000; } | xz -T2 --block-size=1MiB >a.xz",
    ),
    Program(
        name="7z",
        about="7z",
        packages="p7zip-full",
        alive=("7z",),
        command="{ seq 400000; read go; seq 400000; } | 7z a -si -mx=5 -mtm=off -mta=off -mtc=off a.7z >/dev/null",
        compare="7z x -so a.7z | md5sum",
    ),
    Program(
        name="gpg",
        about="gpg, encrypting a stream",
        packages="gpg",
        alive=("gpg",),
        truth="hidden",  # its agent
        command="mkdir -m 700 home; { seq 200000; read go; seq 200000; } |"
        " gpg --homedir home --batch --pinentry-mode loopback --passphrase a -q -c -o a.gpg",
        compare="gpg --homedir home --batch --pinentry-mode loopback --passphrase a -q -d a.gpg | md5sum",
    ),
    Program(
        name="restic",
        about="restic, a backup",
        packages="restic",
        alive=("restic",),
        prepare="RESTIC_PASSWORD=a restic -q --no-cache -r repo init",
        command="{ seq 400000; read go; seq 400000; } | RESTIC_PASSWORD=a restic -q --no-cache -r repo backup --stdin",
        compare="RESTIC_PASSWORD=a restic -q --no-cache -r repo dump latest stdin | md5sum",
    ),
    Program(
        name="rclone",
        about="rclone, a copy with limited rate",
        packages="rclone",
        alive=("rclone",),
        prepare="mkdir from; for n in 1 2 3 4 5 6 7 8; do seq ${n}00000 >from/$n; done",
        command="rclone --config /dev/null --bwlimit 1.5M copy from to 2>/dev/null",
    ),
    Program(
        name="rsync",
        about="rsync, a copy with limited rate",
        packages="rsync",
        alive=("rsync",),
        prepare="mkdir from; for n in 1 2 3 4 5 6 7 8; do seq ${n}00000 >from/$n; done",
        command="rsync -a --bwlimit=1500 from/ to",
    ),
    Program(
        name="sort",
        about="sort with files for what exceeds its memory",
        alive=("sort",),
        command="{ seq 600000; read go; seq 600000; } | sort -S 2M -r >a",
        light=True,
    ),
    Program(
        name="git",
        about="git, cloning and packing",
        packages="git",
        alive=("git",),
        prepare="""git -c init.defaultBranch=m init -q a; cd a; for n in $(seq 20); do seq $n 20000 >$n; done; git add .
git -c user.name=a -c user.email=a commit -qm a --date=@1; cd ..""",
        command="{ printf 'blob\\ndata 8\\n1234567\\n\\n'; read go; printf 'blob\\ndata 3\\n12\\n\\n'; } |"
        " git -C a fast-import --quiet && git -C a fsck --no-progress | sort && git -C a rev-parse HEAD^{tree}",
        compare="export GIT_DIR=a/.git; git fsck --no-progress | sort; git rev-parse 'HEAD^{tree}'",  # of any owner
    ),
    Program(
        name="openssl",
        about="OpenSSL, encrypting a stream",
        packages="openssl",
        alive=("openssl",),
        command="{ seq 400000; read go; seq 400000; } | openssl enc -aes-256-ctr -nosalt -pbkdf2 -k a >a.enc",
    ),
    Program(
        name="curl",
        about="curl in the middle of a download",
        packages="curl",
        alive=("curl",),
        options="--net none",
        prepare="seq 1000000 >a",
        command="exec 3<&0; python3 -m http.server -b 127.0.0.1 8098 >log 2>&1 &"
        " until (: </dev/tcp/127.0.0.1/8098) 2>/dev/null; do sleep 0.2; done;"
        " curl -s --noproxy '*' 127.0.0.1:8098/a | { read go <&3; md5sum; }; kill %1; wait %1; true",
        compare="true",
    ),
    Program(
        name="pigz",
        about="pigz with three threads",
        packages="pigz",
        alive=("pigz",),
        command="{ seq 400000; read go; seq 400000; } | pigz -n -p 3 >a.gz",
    ),
    Program(
        name="mercurial",
        about="Mercurial in a commit, waiting for its editor",
        packages="mercurial",
        alive=("hg",),
        prepare="hg init a; seq 1000 >a/f; hg -R a add a/f",
        command="""HGEDITOR='touch ../begun; read go; echo first >' hg -R a commit -u a -d '1 0' && hg -R a log""",
        ready="begun",
        compare="hg -R a verify -q; ls a/.hg a/.hg/store",
    ),
)

DATABASES = (
    Program(
        name="sqlite3",
        about="sqlite3 between two transactions",
        packages="sqlite3",
        alive=("sqlite3",),
        command="{ echo 'create table t(a); begin;'; seq -f 'insert into t values(%.0f);' 30000; echo 'commit;'; read go;"
        " echo 'begin;'; seq -f 'insert into t values(%.0f);' 30000; echo 'commit; select sum(a) from t;'; } | sqlite3 a.db",
    ),
    Program(
        name="redis",
        about="Redis with a client that writes",
        packages="redis-server",
        alive=("redis-server", "redis-cli"),
        command="""redis-server --port 0 --unixsocket $PWD/s --save '' >log & c="redis-cli -s $PWD/s"
until $c ping >/dev/null 2>&1; do sleep 0.1; done
while echo "incr a"; do read -t 0.01 go && break; done | $c >told
[ "$($c get a)" = "$(tail -n 1 told)" ] && echo same; $c shutdown nosave; wait""",
        compare="[ -s told ] && echo told; grep -c 'bye bye' log",
        ready="told",
    ),
    Program(
        name="memcached",
        about="memcached with a client of Python's",
        packages="memcached",
        alive=("memcached", "python3"),
        command="""memcached -u $(id -un) -s $PWD/s & python3 -c '
import select, socket, time
while True:
    try: s = socket.socket(socket.AF_UNIX); s.connect("s"); break
    except OSError: time.sleep(0.1)
f = s.makefile("rwb"); n = 0
while not n or not select.select([0], [], [], 0.01)[0]:
    n += 1; f.write(b"set a 0 0 %d\\r\\n%d\\r\\n" % (len(str(n)), n)); f.flush(); assert f.readline() == b"STORED\\r\\n"
    f.write(b"get a\\r\\n"); f.flush(); assert [f.readline() for _ in range(3)][1] == b"%d\\r\\n" % n
print("same")'; kill %1; wait %1; true""",
    ),
    Program(
        name="postgresql",
        about="PostgreSQL with a client that writes",
        packages="postgresql",
        alive=("postgres", "psql"),
        only="user",
        prepare="$(ls -d /usr/lib/postgresql/*/bin)/initdb -D d --no-sync -A trust",
        command="""chmod 700 d; $(ls -d /usr/lib/postgresql/*/bin)/postgres -D d -k $PWD -h '' 2>log & c="psql -qAt -h $PWD postgres"
until $c -c 'create table t(a serial)' 2>/dev/null; do sleep 0.2; done
while echo 'insert into t default values returning a;'; do read -t 0.01 go && break; done | $c >told
[ "$($c -c 'select max(a) = count(*) from t')" = t ] && echo same; kill -INT %1; wait %1""",
        compare="[ -s told ] && echo told; grep -c 'database system is shut down' log",
        ready="told",
    ),
    Program(
        name="mariadb",
        about="MariaDB with a client that writes",
        packages="mariadb-server",
        truth="io_uring",
        alive=("mariadbd", "mariadb"),
        prepare="mariadb-install-db --no-defaults --datadir=$PWD/d --auth-root-authentication-method=normal --user=$(id -un)",
        command="""mariadbd --no-defaults --datadir=$PWD/d --socket=$PWD/s --skip-networking --user=$(id -un) 2>log &
c="mariadb --no-defaults -u root -S $PWD/s -N"; until $c -e 'create table test.t(a int auto_increment primary key)' 2>/dev/null
do sleep 0.3; done; while echo 'insert into t values(); select max(a) from t;'; do read -t 0.02 go && break; done | $c -n test >told
[ "$($c -e 'select max(a) = count(*) from test.t')" = 1 ] && echo same; kill %1; wait %1""",
        compare="[ -s told ] && echo told; grep -c 'Shutdown complete' log",
        ready="told",
    ),
    Program(
        name="mariadb-aio",
        about="the same without asynchronous input and output",
        packages="mariadb-server",
        alive=("mariadbd", "mariadb"),
        prepare="mariadb-install-db --no-defaults --datadir=$PWD/d --auth-root-authentication-method=normal --user=$(id -un)",
        command="""mariadbd --no-defaults --innodb-use-native-aio=0 --datadir=$PWD/d --socket=$PWD/s --skip-networking --user=$(id -un) 2>log &
c="mariadb --no-defaults -u root -S $PWD/s -N"; until $c -e 'create table test.t(a int auto_increment primary key)' 2>/dev/null
do sleep 0.3; done; while echo 'insert into t values(); select max(a) from t;'; do read -t 0.02 go && break; done | $c -n test >told
[ "$($c -e 'select max(a) = count(*) from test.t')" = 1 ] && echo same; kill %1; wait %1""",
        compare="[ -s told ] && echo told; grep -c 'Shutdown complete' log",
        ready="told",
    ),
    Program(
        name="etcd",
        about="etcd with a client",
        packages="etcd-server etcd-client",
        alive=("etcd",),
        options="--net none",
        command="""etcd --data-dir d 2>log & export ETCDCTL_API=3; until etcdctl put a 1 2>/dev/null; do sleep 0.3; done
read go; etcdctl put b 2; etcdctl get a; etcdctl get b; kill %1; wait %1; true""",
        compare="ls d",
    ),
    Program(
        name="lmdb",
        about="LMDB in a transaction, while a second writer waits",
        packages="python3-lmdb",
        alive=("python3",),
        prepare="""cat >add.py <<'END'
import lmdb, subprocess, sys
first = len(sys.argv) == 1
with lmdb.open("db").begin(write=True) as step:
    count = int(step.get(b"count", b"0"))
    if first:
        second = subprocess.Popen([sys.executable, "add.py", "second"]); open("begun", "w"); input()
    step.put(b"count", b"%d" % (count + 1))
if first: sys.exit(second.wait())
print(count + 1)
END""",
        command="/usr/bin/python3 add.py",
        ready="begun",
        compare="""/usr/bin/python3 -c 'import lmdb; print(lmdb.open("db").begin().get(b"count"))'""",
    ),
    Program(
        name="duckdb",
        about="DuckDB",
        pypi="duckdb",
        alive=("python3",),
        command="""python3 -c '
import duckdb, select
c = duckdb.connect("a.db"); c.execute("create table t as select range a, range % 7 b from range(1000000)")
q = "select b, sum(a) from t group by b order by b"; first = c.execute(q).fetchall()
open("ready", "w").close()
while not select.select([0], [], [], 0.05)[0]: assert c.execute(q).fetchall() == first
print(first)'""",
        compare="ls",
        ready="ready",
    ),
)

BIOLOGY = (
    Program(
        name="bwa-samtools",
        about="bwa mem with samtools sort",
        packages="bwa samtools",
        alive=("bwa", "samtools"),
        prepare="""awk 'BEGIN { srand(1); print ">c"; for (i = 0; i < 3000; i++) { s = ""; for (j = 0; j < 70; j++)
s = s substr("ACGT", 1 + int(rand() * 4), 1); print s } }' >g.fa
grep -v '>' g.fa | awk '{ print "@r" NR "\\n" $0 "\\n+\\n" $0 }' | sed 'n;n;n;s/./I/g' >r.fq; bwa index g.fa""",
        command="{ cat r.fq; read go; cat r.fq; } | bwa mem -t 2 g.fa - 2>/dev/null | samtools sort -@ 1 --no-PG -O sam >a.sam",
        compare="grep -v '^@PG' a.sam | md5sum",
    ),
    Program(
        name="blast",
        about="BLAST+",
        packages="ncbi-blast+",
        alive=("blastn",),
        prepare="""awk 'BEGIN { srand(1); for (n = 0; n < 60; n++) { print ">c" n; for (i = 0; i < 90; i++) { s = "";
for (j = 0; j < 70; j++) s = s substr("ACGT", 1 + int(rand() * 4), 1); print s } } }' >g.fa
makeblastdb -in g.fa -dbtype nucl -out g""",
        command="{ head -n 2000 g.fa; read go; head -n 900 g.fa; } | blastn -db g -num_threads 2 -outfmt 6 >hits",
    ),
    Program(
        name="hmmer",
        about="HMMER",
        packages="hmmer",
        alive=("hmmsearch",),
        prepare="""printf '>a\\nACDEFGHIKLMNPQRSTVWYACDEFGHIKLMNPQRSTVWY\\n>b\\nACDEFGHIKLMNPQRSTVWYACDEYGHIKLMNPQRSTVWY\\n' >a.fa
printf '# STOCKHOLM 1.0\\na ACDEFGHIKLMNPQRSTVWYACDEFGHIKLMNPQRSTVWY\\nb ACDEFGHIKLMNPQRSTVWYACDEYGHIKLMNPQRSTVWY\\n//\\n' >a.sto
hmmbuild a.hmm a.sto""",
        command="{ for n in $(seq 3000); do cat a.fa; done; read go; cat a.fa; } | hmmsearch --cpu 2 a.hmm - | grep -v '^#' >hits",
        compare="grep -v 'Elapsed\\|Mc/sec' hits | md5sum",
    ),
    Program(
        name="snakemake",
        about="Snakemake with two rules at a time",
        packages="snakemake",
        alive=("snakemake",),
        prepare="""cat >Snakefile <<'END'
rule all:
    input: expand("{n}.out", n=range(6))
rule one:
    output: "{n}.out"
    shell: "for k in $(seq 20); do sleep 0.1; done; seq {wildcards.n} 1000 >{output}"
END""",
        command="snakemake -q -j 2 2>/dev/null",
        compare="md5sum *.out",
    ),
    Program(
        name="iqtree",
        about="IQ-TREE, a search for a tree",
        packages="iqtree",
        alive=("iqtree2",),
        prepare="""awk 'BEGIN { srand(1); for (j = 0; j < 600; j++) s[j] = int(rand() * 4); for (n = 0; n < 30; n++) { print ">s" n
for (j = 0; j < 600; j++) { if (rand() < 0.1) s[j] = int(rand() * 4); printf "%s", substr("ACGT", s[j] + 1, 1) } print "" } }' >a.fa""",
        command="iqtree2 -s a.fa -m GTR+G -seed 1 -nt 1 -n 150 -quiet",
        compare="cat a.fa.treefile",
    ),
)

ASGI = """cat >app.py <<'END'
async def app(scope, receive, send):
    if scope["type"] == "http":
        await send({"type": "http.response.start", "status": 200}); await send({"type": "http.response.body", "body": b"here\\n"})
END"""

SERVERS = (
    Program(
        name="nginx",
        about="nginx with curl",
        packages="nginx-light curl",
        alive=("nginx",),
        options="--net none",
        truth="weak_root",  # where root lacks CAP_SYS_RESOURCE
        prepare="""mkdir w; seq 100000 >w/a; cat >n.conf <<'END'
daemon off; worker_processes 2; pid n.pid; error_log stderr; events {} http { access_log off; server { listen 8099; root w; }
client_body_temp_path t1; proxy_temp_path t2; fastcgi_temp_path t3; uwsgi_temp_path t4; scgi_temp_path t5; }
END""",
        command="nginx -p $PWD -c n.conf -e stderr 2>log & until curl -sf localhost:8099/a >/dev/null; do sleep 0.2; done;"
        " read go; curl -s localhost:8099/a | md5sum; kill %1; wait %1",
        compare="true",
    ),
    Program(
        name="gunicorn",
        about="gunicorn with two workers",
        packages="gunicorn curl",
        alive=("gunicorn",),
        prepare="""cat >app.py <<'END'
def app(env, start): start("200 OK", []); return [b"here\\n"]
END""",
        command="gunicorn -w 2 -b unix:s app:app 2>log & c='curl -s --unix-socket s http://a/'; until $c; do sleep 0.3; done;"
        " until read -t 0.1 go; do [ $($c) = here ] || echo away; done; $c; kill %1; wait %1",
        compare="true",
    ),
    Program(
        name="uvicorn",
        about="uvicorn with its event loop uvloop",
        packages="curl",
        pypi="uvicorn[standard]",
        alive=("uvicorn",),
        prepare=ASGI,
        command="uvicorn --uds s app:app 2>log >&2 & c='curl -s --unix-socket s http://a/'; until $c; do sleep 0.3; done;"
        " until read -t 0.1 go; do [ $($c) = here ] || echo away; done; $c; kill %1; wait %1; true",
        compare="true",
    ),
    Program(
        name="uvicorn-asyncio",
        about="uvicorn with Python's own event loop",
        packages="curl",
        pypi="uvicorn[standard]",
        alive=("uvicorn",),
        prepare=ASGI,
        command="uvicorn --loop asyncio --uds s app:app 2>log >&2 & c='curl -s --unix-socket s http://a/'; until $c; do sleep 0.3; done;"
        " until read -t 0.1 go; do [ $($c) = here ] || echo away; done; $c; kill %1; wait %1; true",
        compare="true",
    ),
    Program(
        name="mosquitto",
        about="Mosquitto, MQTT with a subscriber",
        packages="mosquitto mosquitto-clients",
        alive=("mosquitto", "mosquitto_sub"),
        truth="weak_root",  # where root lacks CAP_SYS_RESOURCE
        options="--net none",
        command="mosquitto -p 8097 2>log & until mosquitto_pub -p 8097 -t b -m 0 2>/dev/null; do sleep 0.3; done;"
        " mosquitto_sub -p 8097 -t a -C 2 & sleep 1; mosquitto_pub -p 8097 -t a -m one; read go;"
        " mosquitto_pub -p 8097 -t a -m two; wait %2; kill %1; wait %1",
        compare="true",
    ),
    Program(
        name="jupyter-kernel",
        about="a Jupyter kernel with its client",
        packages="python3-ipykernel jupyter-client",
        alive=("python3",),
        command="""HOME=$PWD /usr/bin/python3 -c '
import select, jupyter_client
m, c = jupyter_client.manager.start_new_kernel(kernel_name="python3"); c.execute("a = 12", reply=True)
open("ready", "w").close()
while not select.select([0], [], [], 0.1)[0]: assert c.execute("a", reply=True, timeout=60)["content"]["status"] == "ok"
c.execute_interactive("print(a)"); c.stop_channels(); m.shutdown_kernel()' 2>log""",
        compare="true",
        ready="ready",
    ),
    Program(
        name="dask",
        about="Dask with two worker processes",
        packages="python3-distributed",
        alive=("python3",),
        prepare="""cat >work.py <<'END'
import select
from dask.distributed import Client
def square(n): return n * n
if __name__ == "__main__":
    with Client(n_workers=2, threads_per_worker=1, dashboard_address=None) as c:
        open("ready", "w").close()
        while not select.select([0], [], [], 0.1)[0]: assert sum(c.gather(c.map(square, range(50), pure=False))) == 40425
    print("same")
END""",
        command="/usr/bin/python3 work.py 2>log",
        compare="true",
        ready="ready",
    ),
    Program(
        name="lighttpd",
        about="lighttpd with curl",
        packages="lighttpd curl",
        alive=("lighttpd",),
        prepare="""mkdir w; seq 100000 >w/a; cat >l.conf <<'END'
server.document-root = var.CWD + "/w"
server.bind = "127.0.0.1"
server.port = 8096
END""",
        command="lighttpd -D -f l.conf 2>log & c='curl -sf --noproxy * 127.0.0.1:8096/a'; set -f;"
        " until $c -o begun; do sleep 0.2; done; read go; $c | md5sum; kill -INT %1; wait %1",
        ready="begun",
        compare="true",
    ),
)

JULIA = """cat >w.jl <<'END'
work() = sum(fetch.([Threads.@spawn(sum(n -> n % (k + 2), 1:1000000)) for k in 1:4]))
first = work(); told = @async readline(); touch("begun")
while !istaskdone(told); work() == first || println("differs"); sleep(0.02); end
println(first)
END"""

LANGUAGES = (
    Program(
        name="java",
        about="Java with a pool of threads",
        packages="default-jdk-headless",
        alive=("java",),
        prepare="""cat >J.java <<'END'
import java.util.concurrent.*; import java.util.stream.*;
public class J { public static void main(String[] a) throws Exception { var p = Executors.newFixedThreadPool(4); long first = -1;
  boolean told; do { told = System.in.available() > 0; var all = IntStream.range(0, 8).mapToObj(k -> p.submit(() -> { long s = 0;
    for (long n = 1; n < 3000000L; n++) s += n % (k + 2); return s; })).toList();
  long t = 0; for (var one : all) t = t * 31 + one.get(); if (first == -1) first = t; if (t != first) System.out.println("differs"); }
  while (!told); System.out.println(first); p.shutdown(); } }
END
javac J.java""",
        command="java J",
    ),
    Program(
        name="nodejs",
        about="Node.js with timers and promises",
        packages="nodejs",
        alive=("node",),
        command="""node -e 'let n = 0, m = 0; const t = setInterval(() => n++, 5);
(async () => { while (m < 1e9) { await new Promise(r => setTimeout(r, 3)); m++; } })();
process.stdin.once("data", () => { console.log(n > 0, m > 0); process.exit(0); })'""",
    ),
    Program(
        name="go",
        about="a program in Go with goroutines",
        packages="golang-go",
        alive=("g",),
        prepare="""cat >g.go <<'END'
package main
import ("fmt"; "time")
func main() { c := make(chan int); for k := 0; k < 50; k++ { go func(k int) { for n := 0; ; n++ { c <- k; time.Sleep(time.Millisecond * 50) } }(k) }
	told := make(chan bool); go func() { var s string; fmt.Scanln(&s); told <- true }(); seen := map[int]bool{}
	for { select { case k := <-c: seen[k] = true; case <-told: fmt.Println(len(seen)); return } } }
END
HOME=$PWD go build g.go; rm -rf .cache""",
        command="./g",
    ),
    Program(
        name="haskell",
        about="a program in Haskell",
        packages="ghc",
        alive=("h",),
        prepare="""cat >h.hs <<'END'
import Control.Concurrent
main = do { v <- newEmptyMVar; mapM_ (\\k -> forkIO (mapM_ (const (threadDelay 2000)) [1 .. 500 :: Int] >> putMVar v k))
  [1 .. 8 :: Int]; getLine; s <- mapM (const (takeMVar v)) [1 .. 8 :: Int]; print (sum s) }
END
ghc -v0 -threaded h.hs""",
        command="./h",
    ),
    Program(
        name="perl-sleep",
        about="Perl that sleeps",
        alive=("perl",),
        command='perl -e \'$t = time; sleep 12; print time - $t >= 12 ? "slept\\n" : "woke early\\n"\'',
    ),
    Program(
        name="python-pool",
        about="Python's multiprocessing",
        alive=("python3",),
        command="""python3 -c '
import multiprocessing, select
def square(n): return n * n
with multiprocessing.get_context("fork").Pool(3) as pool:
    while not select.select([0], [], [], 0.01)[0]: assert sum(pool.imap_unordered(square, range(100))) == 328350
print("same")'""",
        light=True,
    ),
    Program(
        name="java-child",
        about="Java that ends its child",
        packages="default-jdk-headless",
        alive=("java", "sleep"),
        prepare="""cat >K.java <<'END'
public class K { public static void main(String[] a) throws Exception { var child = new ProcessBuilder("sleep", "60").start();
  var handle = child.toHandle(); var began = handle.info().startInstant(); System.in.read();
  System.out.println(handle.isAlive() + " " + began.equals(handle.info().startInstant()) + " " + handle.destroy());
  System.out.println(child.waitFor()); } }
END
javac K.java""",
        command="java K",
    ),
    Program(
        name="psutil",
        about="psutil that watches and ends its children",
        packages="python3-psutil",
        alive=("python3", "sleep"),
        command="""/usr/bin/python3 -c '
import psutil, select
own = [psutil.Popen(["sleep", "60"]) for _ in range(3)]; seen = set()
while not select.select([0], [], [], 0.05)[0]: seen.add((set(psutil.Process().children()) == set(own), all(one.is_running() for one in own)))
[one.terminate() for one in own]; print(seen, [int(one.wait()) for one in own])'""",
    ),
    Program(
        name="dotnet",
        about=".NET with tasks, compiling as it goes",
        conda="dotnet-sdk dotnet-runtime",
        alive=("dotnet",),
        prepare="""cat >w.cs <<'END'
using System; using System.Linq; using System.Text.RegularExpressions; using System.Threading.Tasks;
var told = Task.Run(() => Console.ReadLine()); int wrong = 0;
for (int n = 1; !told.IsCompleted; n++) { var word = new Regex($"^(a{{{n % 50 + 1}}})+$", RegexOptions.Compiled);
  var found = await Task.WhenAll(Enumerable.Range(1, 4).Select(k => Task.Run(() => word.IsMatch(new string('a', k * (n % 50 + 1))))));
  wrong += found.Count(one => !one); await Task.Delay(30); }
Console.WriteLine(System.Text.Json.JsonSerializer.Serialize(new { wrong }));
END
top=$(dirname $(readlink -f $(command -v dotnet))); own=$(ls -d $top/shared/Microsoft.NETCore.App/* | tail -1)
export DOTNET_SYSTEM_GLOBALIZATION_INVARIANT=1
dotnet $(ls $top/sdk/*/Roslyn/bincore/csc.dll | tail -1) -nologo -out:w.dll w.cs $(printf -- '-r:%s ' $top/packs/Microsoft.NETCore.App.Ref/*/ref/*/*.dll)
echo '{"runtimeOptions": {"framework": {"name": "Microsoft.NETCore.App", "version": "'${own##*/}'"}}}' >w.runtimeconfig.json""",
        command="DOTNET_SYSTEM_GLOBALIZATION_INVARIANT=1 dotnet w.dll",
    ),
    Program(
        name="julia",
        about="Julia",
        conda="julia",
        alive=("julia",),
        prepare=JULIA,
        command="HOME=$PWD julia -t 2 w.jl",
        ready="begun",
        truth="io_uring",
    ),
    Program(
        name="julia-plain",
        about="Julia without io_uring",
        conda="julia",
        alive=("julia",),
        prepare=JULIA,
        command="UV_USE_IO_URING=0 HOME=$PWD julia -t 2 w.jl",
        ready="begun",
    ),
    Program(
        name="ruby",
        about="Ruby with threads",
        packages="ruby",
        alive=("ruby",),
        command="""ruby -e 'q = Queue.new; t = 3.times.map { |k| Thread.new { n = 0; begin n += 1; sleep(0.005) end while q.empty?; n > 0 } }
gets; q << 1; p t.map(&:value)'""",
    ),
    Program(
        name="php",
        about="PHP",
        packages="php-cli",
        alive=("php",),
        command="""php -r '$s = sha1(""); $n = 0; $r = [STDIN]; $w = $e = null;
while (!stream_select($r, $w, $e, 0, 5000)) { $r = [STDIN]; $s = sha1($s); $n++; }
$c = sha1(""); while ($n--) $c = sha1($c); var_dump($c === $s);'""",
    ),
    Program(
        name="erlang",
        about="Erlang with a thousand processes",
        packages="erlang-base",
        alive=("beam.smp",),
        # Compiled: given to `erl -eval`, the same code often crashes OTP 25 on a busy machine, without omview too.
        prepare="""cat >e.erl <<'END'
-module(e). -export([start/0]).
f() -> receive {A, N} -> A ! N * 2, f() after 50 -> f() end.
start() -> P = [spawn(fun f/0) || _ <- lists:seq(1, 1000)], io:get_line(""), [X ! {self(), 1} || X <- P],
  io:format("~p~n", [lists:sum([receive N -> N end || _ <- P])]), halt().
END
erlc e.erl""",
        command="erl -noshell -s e",
    ),
    Program(
        name="lua",
        about="Lua",
        packages="lua5.4",
        alive=("lua5.4",),
        command="""lua5.4 -e 'local c = coroutine.wrap(function() for n = 1, 9 do coroutine.yield(n) end end); c(); io.read(); print(c())'""",
    ),
    Program(
        name="ocaml",
        about="a program in OCaml",
        packages="ocaml-nox",
        alive=("o",),
        prepare="""cat >o.ml <<'END'
let rec work n s = if n = 0 then s else work (n - 1) ((s * 31 + n) mod 1000003)
let () = let first = work 3000000 7 in
  while Unix.select [Unix.stdin] [] [] 0.01 = ([], [], []) do assert (work 3000000 7 = first) done; print_int first
END
ocamlfind ocamlopt -package unix -linkpkg o.ml -o o 2>/dev/null || ocamlopt unix.cmxa o.ml -o o""",
        command="./o",
    ),
    Program(
        name="tcl",
        about="Tcl with timers and events",
        packages="tcl",
        alive=("tclsh",),
        prepare="""cat >t.tcl <<'END'
set n 0; proc tick {} { incr ::n; after 5 tick }; tick; fileevent stdin readable { gets stdin; set ::told 1 }; vwait told
puts [expr $n > 3]
END""",
        command="tclsh t.tcl",
    ),
    Program(
        name="sbcl",
        about="Common Lisp (SBCL)",
        packages="sbcl",
        alive=("sbcl",),
        command="""sbcl --noinform --no-userinit --eval '(progn (defvar *a* (loop for n below 100000 collect (* n n)))
(loop until (listen) do (gc) (sleep 0.05)) (print (reduce (function +) *a*)) (exit))'""",
    ),
    Program(
        name="rust",
        about="a program in Rust with threads",
        packages="rustc",
        alive=("t",),
        prepare="""cat >t.rs <<'END'
use std::{sync::{atomic::*, Arc}, thread, time::Duration};
fn main() { let on = Arc::new(AtomicBool::new(true)); let all: Vec<_> = (0..4).map(|k| { let on = on.clone(); thread::spawn(move || {
  let mut n = 0u64; while on.load(Ordering::SeqCst) { n += 1; thread::sleep(Duration::from_millis(2 + k)); } n > 0 }) }).collect();
  let mut s = String::new(); std::io::stdin().read_line(&mut s).unwrap(); on.store(false, Ordering::SeqCst);
  for one in all { println!("{}", one.join().unwrap()); } }
END
HOME=$PWD rustc -O t.rs""",
        command="./t",
    ),
    Program(
        name="asyncio",
        about="Python's asyncio with subprocesses",
        alive=("python3",),
        command="""python3 -c '
import asyncio, select
async def one(n):
    p = await asyncio.create_subprocess_exec("echo", str(n), stdout=-1); return int((await p.communicate())[0])
async def main():
    while not select.select([0], [], [], 0.1)[0]: assert await asyncio.gather(*map(one, range(5))) == [0, 1, 2, 3, 4]
asyncio.run(main()); print("same")'""",
    ),
    Program(
        name="swipl",
        about="SWI-Prolog with a thread",
        packages="swi-prolog-core",
        alive=("swipl",),
        prepare="""cat >w.pl <<'END'
work :- numlist(1, 10000, L), sum_list(L, 50005000), (thread_peek_message(stop) -> true ; sleep(0.02), work).
main :- thread_create(work, T), get_char(_), thread_send_message(T, stop), thread_join(T, S), print(S), nl.
END""",
        command="swipl -q -g main -t halt w.pl",
    ),
    Program(
        name="guile",
        about="Guile with a thread and its collector",
        packages="guile-3.0",
        alive=("guile",),
        command="""guile -c '(use-modules (ice-9 threads)) (define told #f)
(define (work) (let ((sum (apply + (iota 20000)))) (usleep 20000) (if told sum (work))))
(define other (call-with-new-thread work)) (read) (set! told #t) (gc) (display (join-thread other))'""",
    ),
    Program(
        name="luajit",
        about="LuaJIT",
        packages="luajit",
        alive=("luajit",),
        command="""luajit -e 'local function work() local s = 0; for n = 1, 3e6 do s = (s * 31 + n) % 1000003 end; return s end
local first = work(); io.read(); print(first, work())'""",
    ),
    Program(
        name="pypy",
        about="PyPy",
        packages="pypy3",
        alive=("pypy3",),
        command="""pypy3 -c '
import select
def work(): return sum(n * n % 7 for n in range(300000))
first = work()
while not select.select([0], [], [], 0.05)[0]: assert work() == first
print(first)'""",
    ),
)

COMPILERS = (
    Program(
        name="make-g++",
        about="make -j2 with g++",
        packages="g++ make",
        alive=("make",),
        prepare="""for n in 1 2 3 4; do printf '#include <map>\\n#include <string>\\nint f%d(const std::string &s)
{ std::map<std::string, int> m; m[s] = %d; return m[s]; }\\n' $n $n >f$n.cc; done
printf 'all: f1.o f2.o f3.o f4.o\\n%%.o: %%.cc\\n\\tsleep 2; g++ -O2 -c $<\\n' >Makefile""",
        command="make -s -j2",
    ),
    Program(
        name="ninja",
        about="ninja with gcc",
        packages="ninja-build gcc",
        alive=("ninja",),
        prepare="""printf 'rule cc\\n  command = sleep 1; gcc -O2 -c $in -o $out\\n' >build.ninja; for n in 1 2 3 4 5 6 7 8 9 10 11 12; do
echo "#include <stdio.h>
int f$n(int a) { return printf(\\"%d\\", a + $n); }" >f$n.c; echo "build f$n.o: cc f$n.c" >>build.ninja; done""",
        command="ninja -j2 >/dev/null",
        compare="md5sum *.o",
    ),
    Program(
        name="go-build",
        about="go build",
        packages="golang-go",
        alive=("go",),
        prepare='printf \'package main\\nimport "net/http"\\nfunc main() { http.ListenAndServe(":1", nil) }\\n\' >w.go',
        command="HOME=$PWD go build -trimpath -p 2 w.go",
        compare="md5sum w",
        seconds=600.0,
    ),
    Program(
        name="cargo",
        about="cargo build",
        packages="cargo",
        alive=("cargo",),
        prepare="""mkdir -p src; printf '[package]\\nname = "a"\\nversion = "0.1.0"\\nedition = "2021"\\n' >Cargo.toml
{ echo 'use std::collections::BTreeMap;'; for n in $(seq 2700); do
echo "fn f$n(a: &mut BTreeMap<String, u64>) { a.insert(format!(\\"{}\\", $n), $n); }"; done
echo 'fn main() { let mut m = BTreeMap::new();'; for n in $(seq 2700); do echo "f$n(&mut m);"; done
echo 'println!("{}", m.values().sum::<u64>()); }'; } >src/main.rs""",
        command="HOME=$PWD cargo build -q --release --offline && target/release/a",
        compare="target/release/a",
    ),
)

MPI = """cat >sum.c <<'END'
#include <mpi.h>
#include <stdio.h>
#include <unistd.h>
int main(int c, char **v) { int me, told; long a, s, wrong = 0; MPI_Init(&c, &v); MPI_Comm_rank(MPI_COMM_WORLD, &me);
  do { usleep(20000); told = !me && !access("stop", F_OK); MPI_Bcast(&told, 1, MPI_INT, 0, MPI_COMM_WORLD); a = me + 1;
    MPI_Allreduce(&a, &s, 1, MPI_LONG, MPI_SUM, MPI_COMM_WORLD); wrong += s != 3; } while (!told);
  if (!me) printf("%ld wrong\\n", wrong); MPI_Finalize(); return 0; }
END
mpicc sum.c -o sum"""

PARALLEL = (
    Program(
        name="mpirun",
        about="mpirun -n 2",
        packages="openmpi-bin libopenmpi-dev gcc",
        alive=("mpirun", "sum"),
        prepare=MPI,
        command="mpirun --allow-run-as-root --oversubscribe -n 2 ./sum & read go; touch stop; wait $!",
    ),
    Program(
        name="mpirun-net",
        about="mpirun -n 2 in a network of its own",
        packages="openmpi-bin libopenmpi-dev gcc",
        options="--net none",
        alive=("mpirun", "sum"),
        prepare=MPI,
        command="mpirun --allow-run-as-root --oversubscribe -n 2 ./sum & read go; touch stop; wait $!",
    ),
    Program(
        name="mpirun-three",
        about="three mpirun side by side",
        packages="openmpi-bin libopenmpi-dev gcc",
        options="--net none",
        alive=("mpirun", "sum"),
        prepare=MPI,
        command="for n in 1 2 3; do mpirun --allow-run-as-root --oversubscribe -n 2 ./sum & done; read go; touch stop; wait",
    ),
    Program(
        name="openmp",
        about="C with OpenMP",
        packages="gcc",
        alive=("omp",),
        prepare="""cat >omp.c <<'END'
#include <poll.h>
#include <stdio.h>
int main(void) { struct pollfd p = {0, POLLIN, 0}; long first = 0; int told; do { told = poll(&p, 1, 20); long s = 0;
#pragma omp parallel for num_threads(4) reduction(+:s)
  for (long n = 0; n < 4000000; n++) s += n % 7;
  if (!first) first = s; if (s != first) puts("differs"); } while (!told); printf("%ld\\n", first); return 0; }
END
gcc -O1 -fopenmp omp.c -o omp""",
        command="./omp",
    ),
    Program(
        name="xargs",
        about="xargs with three short programs at a time",
        alive=("xargs",),
        command="{ seq 250; read go; seq 251 260; } | xargs -P 3 -I{} sh -c 'sleep 0.1; echo {} >{}.n';"
        " cat *.n | sort -n | md5sum",
    ),
    Program(
        name="stress-ng",
        about="stress-ng, CPU and memory",
        packages="stress-ng",
        alive=("stress-ng",),
        command="stress-ng -q --cpu 1 --vm 1 --vm-bytes 32M --verify -t 25",
    ),
    Program(
        name="fio",
        about="fio, writing and verifying with two processes",
        packages="fio",
        alive=("fio",),
        command="fio --name=a --numjobs=2 --rw=randwrite --size=8m --rate=400k --verify=crc32c --output=log",
        compare="grep -c 'err= 0' log",
    ),
    Program(
        name="sysbench",
        about="sysbench, files with two threads",
        packages="sysbench",
        alive=("sysbench",),
        prepare="sysbench fileio --file-num=8 --file-total-size=8M --validate prepare",
        command="sysbench fileio --file-num=8 --file-total-size=8M --file-test-mode=rndrw --validate --threads=2"
        " --rate=50 --events=1000 --time=0 run >log",
        compare="grep -c FATAL log; grep -c 'total number of events' log",
    ),
)

TERMINALS = (
    Program(
        name="vim",
        about="vim",
        packages="vim-tiny",
        alive=("vi",),
        terminal=True,
        typed=("ione ", "two\x1b:wq\r"),
        command="vi -u NONE -i NONE text",
    ),
    Program(
        name="nano",
        about="nano",
        packages="nano",
        alive=("nano",),
        terminal=True,
        typed=("one ", "two\x0f\r\x18"),
        command="nano -I text",
    ),
    Program(
        name="emacs",
        about="Emacs, without lock files",
        packages="emacs-nox",
        alive=("emacs",),
        terminal=True,
        typed=("", "two\x18\x13\x18\x03"),
        # Its lock files hold the host name, so after a move it would ask whether to override its own.
        # It would compile Lisp in short-lived children that have its name.
        command="""EMACS_INHIBIT_AUTOMATIC_NATIVE_COMPILATION=1 HOME=$PWD emacs -nw -Q text --eval '(progn (setq create-lockfiles nil) (insert "one ")
(write-region "" nil "begun"))'""",
        ready="begun",
        compare="cat text",
    ),
    Program(
        name="mc",
        about="Midnight Commander with its shell",
        packages="mc",
        alive=("mc", "bash"),
        terminal=True,
        typed=("", "echo kept >a; exit\r"),
        command="HOME=$PWD SHELL=/bin/bash mc; echo $? >status",
        compare="cat a status",
    ),
    Program(
        name="less",
        about="less",
        packages="less",
        alive=("less",),
        terminal=True,
        typed=("G", "gq"),
        prepare="seq 10000 >text",
        command="less text",
    ),
    Program(
        name="htop",
        about="htop",
        packages="htop",
        alive=("htop",),
        terminal=True,
        typed=("", "q"),
        command="HOME=$PWD TERM=xterm htop; echo $? >status",
        compare="cat status",
    ),
    Program(
        name="tmux",
        about="tmux with a shell",
        packages="tmux",
        alive=("tmux: server",),
        terminal=True,
        typed=("a=12\r", "echo $a >a; exit\r"),
        command="tmux -S $PWD/t -f /dev/null new 'exec bash --norc'",
        compare="cat a",
    ),
    Program(
        name="script",
        about="script, which has a terminal of its own",
        packages="bsdutils",
        alive=("script",),
        terminal=True,
        typed=("a=12\r", "echo $a >a; exit\r"),
        command="script -q -c 'exec bash --norc' log",
        compare="cat a",
        light=True,
    ),
    Program(
        name="bash",
        about="bash at its prompt, with a program in the background",
        alive=("bash",),
        terminal=True,
        typed=("sleep 1000 & a=12\r", "kill %1; wait; echo $a >a; exit\r"),
        command="bash --norc -i",
        compare="cat a",
        light=True,
    ),
    Program(
        name="ipython",
        about="IPython",
        packages="ipython3",
        alive=("ipython3",),
        terminal=True,
        typed=("a = 12\r", "open('a', 'w').write(str(a))\rexit\r"),
        command="HOME=$PWD ipython3 --simple-prompt --no-banner",
        compare="cat a",
    ),
    Program(
        name="screen",
        about="GNU screen with a shell",
        packages="screen",
        alive=("screen", "bash"),
        terminal=True,
        typed=("a=12\r", "echo $a >a; exit\r"),
        command="mkdir -m 700 s; SCREENDIR=$PWD/s screen bash --norc",
        compare="cat a",
    ),
    Program(
        name="top",
        about="top",
        packages="procps",
        alive=("top",),
        terminal=True,
        typed=("", "q"),
        command="HOME=$PWD TERM=xterm top -d 0.5; echo $? >status",
        compare="cat status",
    ),
    Program(
        name="expect",
        about="expect with a shell",
        packages="expect",
        alive=("expect",),
        command='expect -c \'log_user 0; spawn bash --norc; send "a=12\\r"; gets stdin; send "echo is-\\$a\\r"; expect -re {is-12} {puts ok}\'',
    ),
    Program(
        name="fzf",
        about="fzf at the end of a pipe",
        packages="fzf",
        alive=("fzf",),
        terminal=True,
        typed=("", "\r"),
        command="seq 5000 | fzf --sync --query 4711 >chosen",
    ),
    Program(
        name="ranger",
        about="ranger",
        packages="ranger",
        alive=("ranger",),
        terminal=True,
        typed=("", "x"),
        prepare="mkdir d; seq 10 >d/a",
        command="HOME=$PWD ranger --clean --cmd 'set flushinput false' --cmd 'map x chain touch b; quit!'"
        " --cmd 'touch ../begun' d",
        ready="begun",
    ),
    Program(
        name="dtach",
        about="dtach with a shell",
        packages="dtach",
        alive=("dtach", "bash"),
        terminal=True,
        typed=("a=12\r", "echo $a >a; exit\r"),
        command="dtach -c s bash --norc",
        compare="cat a",
    ),
)

SCRIPTS = (
    Program(
        name="tmp-pid",
        about="a script that keeps its data in /tmp/x.$$",
        alive=("bash",),
        command="echo kept >/tmp/x.$$; until read -t 0.1 go; do grep -q kept /tmp/x.$$ || echo lost; done; rm /tmp/x.$$",
        light=True,
    ),
    Program(
        name="tmp-result",
        about="a script that writes its result to /tmp",
        alive=("bash",),
        command="f=/tmp/kinds-result; echo one >$f; until read -t 0.1 go; do grep -q one $f || echo lost; done; echo two >>$f",
        compare="cat $HOST/tmp/kinds-result; rm $HOST/tmp/kinds-result",
        light=True,
    ),
    Program(
        name="latin1-name",
        about="a script with an open file whose name is Latin-1",
        alive=("bash",),
        command="exec 3>$'caf\\xe9'; echo one >&3; read go; echo two >&3; cat caf*; rm caf*",
    ),
    Program(
        name="python-unbuffered",
        about="python -u, waiting at a full pipe",
        alive=("python3",),
        command="exec 3<&0; python3 -u -c 'print(str(list(range(99999))))' | { read go <&3; cat; }",
    ),
    Program(
        name="dd",
        about="dd, counting blocks of /dev/urandom",
        alive=("dd",),
        command="dd if=/dev/urandom bs=16M count=250 status=none | wc -c",
    ),
    Program(
        name="ping",
        about="ping",
        packages="iputils-ping",
        alive=("ping",),
        barred="ping: Operation not permitted",
        command="ping -i 0.5 -c 14 127.0.0.1 >log",
        compare="grep -c 'bytes from' log",
    ),
    Program(
        name="qemu",
        about="QEMU without a system",
        packages="qemu-system-x86",
        alive=("qemu-system-x86",),
        command="{ read go; echo quit; } | qemu-system-x86_64 -display none -accel tcg -m 32 -monitor stdio >log",
        compare="grep -c QEMU log",
    ),
    Program(
        name="tail",
        about="tail -f with grep and awk",
        alive=("tail", "grep", "awk"),
        command="echo a1 >log; tail -f log | grep -m 3 a | awk '{ print NR, $0 }' & echo a2 >>log; read go;"
        " echo a3 >>log; wait $!",
    ),
    Program(
        name="inotifywait",
        about="inotifywait on a directory",
        packages="inotify-tools",
        alive=("inotifywait",),
        prepare="mkdir d",
        command="inotifywait -q -e create --format %f d & read go; touch d/new; wait $!",
    ),
    Program(
        name="gdb",
        about="a program under gdb",
        packages="gdb",
        alive=("gdb", "sleep"),
        command="gdb -q -batch -ex run -ex quit --args sleep 10 >log 2>&1",
        compare="true",
        truth="traced",
    ),
    Program(
        name="bubblewrap",
        about="a program in a sandbox of bubblewrap's",
        packages="bubblewrap",
        alive=("bwrap",),
        command="bwrap --ro-bind / / --dev /dev --unshare-pid sh -c 'read go; echo on'",
        truth="namespaces",
    ),
    Program(
        name="ksh",
        about="ksh with a coprocess",
        packages="ksh",
        alive=("ksh", "cat"),
        command="""ksh -c 'cat |& print -p one; seq 3 | { read go <&3; cat; }; print -p two; read -p a; read -p b; echo $a $b' 3<&0""",
    ),
    Program(
        name="entr",
        about="entr, waiting for a file to change",
        packages="entr",
        alive=("entr",),
        prepare="echo one >f",
        command="echo f | entr -npz cat f & read go; echo two >>f; wait $!",
    ),
)

GROUPS = {
    "Pictures and sound": MEDIA,
    "Numbers": NUMBERS,
    "Packers and copies": PACKERS,
    "Databases": DATABASES,
    "Biology": BIOLOGY,
    "Servers": SERVERS,
    "Languages": LANGUAGES,
    "Compilers": COMPILERS,
    "In parallel": PARALLEL,
    "In a terminal": TERMINALS,
    "Scripts and others": SCRIPTS,
}
PROGRAMS = {program.name: program for programs in GROUPS.values() for program in programs}
