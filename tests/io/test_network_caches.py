"""Which paths the next node is told to look up again.  `make test-machines` shows the effect on real NFS."""

import os
import subprocess
import sys
import time

import pytest

from omcore.checkpoints.recovery.files.directories import Directories, is_shared
from omcore.common.paths import find_paths
from omcore.host.linux import procfs, syscalls
from omcore.moves.files import shares, volumes
from omcore.moves.preflight import script_logs
from omcore.pods.shim.caches import image, network_mounts, used
from omcore.pods.shim.caches.network_mounts import NetworkMounts
from omcore.pods.shim.caches.watch import SKEW_S, Watch
from omcore.setup.local.doctor_site import account_lines, site_lines
from omcore.types import replace


@pytest.fixture
def share(tmp_path, monkeypatch):
    """A local directory that the list of mounts calls NFS."""
    (place := tmp_path.resolve() / "share").mkdir()
    (place / "a/b").mkdir(parents=True)
    lines = f"1 0 8:1 / / rw - ext4 disk rw\n2 1 0:9 / {place} rw - nfs4 server:/x rw,acdirmax=900,local_lock=all"
    monkeypatch.setattr(procfs, "mounts", lambda *_: procfs.parse_mounts(lines.encode()))
    return place


@pytest.fixture
def watch(share):
    made = Watch()
    made.add([str(share)], NetworkMounts())
    yield made
    made.close()


@pytest.fixture
def images(tmp_path):
    yield (fd := os.open(tmp_path, os.O_DIRECTORY))
    os.close(fd)


def test_a_file_that_was_deleted_before_the_watch_began_is_named(share, watch):
    began = time.time()
    watch.note([str(share / "a/b/gone")], began - 2 * SKEW_S)
    assert str(share / "a/b/gone") in watch.changed(began)


def test_only_what_changes_is_named_and_nothing_is_listed_again(share, watch, monkeypatch):
    for name in ("kept", "grown", "gone"):
        (share / "a/b" / name).touch()
    assert str(share / "a/b/kept") in watch.changed()
    since = time.time() + SKEW_S
    subprocess.run(["sh", "-c", "echo >>grown; rm gone; : >new"], cwd=share / "a/b", check=True)
    with monkeypatch.context() as patched:
        patched.delattr(os, "scandir")
        found = watch.changed(since)
    assert set(found) == {str(share / "a/b" / name) for name in ("", "grown", "gone", "new")}


@pytest.mark.parametrize("change", ["mkdir -p c/b", "mv a c", "mv a d; mv d c", "rm -r a; mkdir -p c/b"])
def test_new_and_renamed_directories_are_followed(share, watch, change):
    watch.changed()
    subprocess.run(["sh", "-c", change], cwd=share, check=True)
    watch.changed()
    (share / "c/b/new").touch()
    assert str(share / "c/b/new") in watch.changed()


def test_without_inotify_the_directories_are_listed_again(share, watch, monkeypatch):
    def refused():
        raise OSError(24, "Too many open files")

    monkeypatch.setattr(syscalls, "inotify", refused)
    watch.changed()
    (share / "a/b/new").touch()
    assert str(share / "a/b/new") in watch.changed()


def test_a_copy_takes_no_events_away(share, watch):
    other = watch.copy()
    (share / "a/new").touch()
    assert str(share / "a/new") in set(other.changed()) & set(watch.changed())
    other.close()


def test_a_command_names_paths_that_are_not_there_yet(share):
    found = used.by_command(
        str(share.parent), ["sh", "-c", "cc /etc/x >share/log", "--out=share/a/x.o"], NetworkMounts()
    )
    assert found == [str(share / "log"), str(share / "a/x.o")]


def test_the_next_node_asks_from_the_top_and_insists_on_the_open_file(share, images, monkeypatch):
    with open(share / "log", "w"):
        image.save(images, [os.getpid()], [str(share / "a/b/new"), "/etc/local"])
    monkeypatch.setattr(syscalls, "revalidate", (asked := []).append)
    image.load(images)
    assert asked == list(map(str, [*reversed((share / "a/b/new").parents), share / "a/b/new", share / "log"]))
    (share / "log").rename(share / "log.1")
    (share / "log").touch()
    with pytest.raises(OSError, match="another file has taken the name"):
        image.load(images)
    image.load(images, same_files=False)


@pytest.mark.parametrize(
    ("line", "log"),
    [("echo >>log", "log"), ('date | tee -a "$OUT"', "$OUT"), ("echo >log 2>>/dev/null", ""), ("echo >> ../x", "")],
)
def test_a_script_that_appends_on_the_network_is_found(share, line, log):
    (share / "script").write_text(f"echo; read x || exit; {line}\n")
    with subprocess.Popen(["sh", "script"], cwd=share, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as shell:
        shell.stdout.readline()
        assert script_logs.find([shell.pid]) == log


@pytest.mark.parametrize(
    ("text", "logs"),
    [
        ('with open("log", "a") as file:', ["log"]),
        ("open(\n    'log', mode='ab')", ["log"]),
        ('open(os.path.join(top(), "log"), "a+")', ["a file"]),
        ('open(f"{top}/log", "a")', ["a file"]),
        ('Path(name).open("a")', ["a file"]),
        ('table.to_csv(name, header=False, mode="a")', ["a file"]),
        ("os.open(name, os.O_WRONLY | os.O_APPEND)", ["a file"]),
        ('os.system("echo done >> log")', ["log"]),
        ("open(my $out, '>>', 'log') or die;", ["log"]),
        ('open(OUT, ">>$log");', ["$log"]),
        ('{ print $1 >> "log"; close("log") }', ["log"]),
        ('cat(x, file = "log", append = TRUE)', ["a file"]),
        ('fs.appendFileSync("log", line)', ["log"]),
        ('open("/local/log", mode="a"); open("log", "w"); print(open("log"), "a")', []),
        ('print(x >> bits); x >>= 1; names.append("a"); f(x, "a")\n>>> 1', []),
    ],
)
def test_appends_in_other_languages_are_found(share, text, logs):
    assert list(script_logs.logs_in(text, False, str(share), NetworkMounts())) == logs


@pytest.mark.parametrize("mode", "aw")
@pytest.mark.parametrize(
    "command",
    [
        ["sh", "-c", "echo; read x && sh a/run.sh"],
        [sys.executable, "-u", "a/main.py"],
        [sys.executable, "-u", "-m", "a.main"],
    ],
    ids=["later", "script", "module"],
)
def test_an_append_is_found_in_the_files_that_a_script_names(share, command, mode):
    (share / "a/run.sh").write_text("python3 a/main.py; sh a/run.sh\n")
    (share / "a/main.py").write_text("import sys\nprint(1 >> 2)\nif sys.stdin.read():\n    import notes\n")
    (share / "a/notes.py").write_text(f"open('log', '{mode}')\n")
    with subprocess.Popen(command, cwd=share, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as program:
        program.stdout.readline()
        assert script_logs.find([program.pid]) == ("log" if mode == "a" else "")


@pytest.mark.parametrize(
    ("imports", "files"),
    [
        ("import os as system, notes", {"notes.py": ""}),
        ("import os; import pack.other", {"pack/__init__.py": ""}),
        ("from pack import other, \\\n notes", {"pack/notes.py": ""}),
        ("from pack import (\n other,  # first (old)\n notes as n,\n)", {"pack/notes.py": ""}),
        ("from pack import *", {"pack/__init__.py": "from . import notes", "pack/notes.py": ""}),
        ("import pack.sub.one", {"pack/sub/one.py": "from ..notes import note", "pack/notes.py": ""}),
        ("import pack.one", {"pack/one.py": "import pack.notes", "pack/notes.py": ""}),
        ("".join(f"import m{n}\n" for n in range(300)) + "import notes", {"notes.py": ""}),
    ],
    ids=["list", "package", "continued", "brackets", "relative", "above", "absolute", "many"],
)
def test_an_append_is_found_behind_each_form_of_import(share, imports, files):
    (share / "a/main.py").write_text(f"print(flush=True)\nopen(0).read() or exit()\n{imports}\n")
    for name, text in files.items():
        (share / "a" / name).parent.mkdir(parents=True, exist_ok=True)
        (share / "a" / name).write_text(text or "open('log', 'a')")
    with subprocess.Popen(
        [sys.executable, "a/main.py"], cwd=share, stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as it:
        it.stdout.readline()
        assert script_logs.find([it.pid]) == "log"


def test_a_script_is_found_above_a_symbolic_link(share):
    (share / "link").symlink_to("a/b")
    (share / "a/script").write_text("echo; read x || exit; echo >>log\n")
    with subprocess.Popen(["sh", "link/../script"], cwd=share, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as shell:
        shell.stdout.readline()
        assert script_logs.find([shell.pid]) == "log"


@pytest.mark.parametrize(
    ("there", "has"),
    [
        ("/data/lab rw - nfs server:/x/lab rw,addr=192.0.2.1", True),
        ("/data rw - nfs4 alias:/x rw,addr=192.0.2.1", True),
        ("/data/lab rw - nfs4 server:/y rw,addr=192.0.2.1", False),
        ("/data/lab rw - nfs4 other:/x/lab rw,addr=192.0.2.2", False),
        ("/mnt rw - nfs4 server:/x/lab rw,addr=192.0.2.1", False),
        ("/data rw - autofs auto.data rw", None),
    ],
)
def test_a_share_is_recognised_by_its_server_and_its_paths(monkeypatch, there, has):
    line = "/data/lab rw - nfs4 server:/x/lab rw,addr=192.0.2.1"
    table = "1 0 8:1 / / rw - ext4 disk rw\n2 1 0:9 / {}"
    monkeypatch.setattr(procfs, "mounts", lambda: procfs.parse_mounts(table.format(line).encode()))
    ours, line = shares.own_shares(), there
    assert shares.has_too(ours) == (has,)


def test_the_doctor_names_the_mount_and_what_is_in_the_way(share):
    named, locks, state = site_lines(replace(find_paths(), state=share / "state"))
    assert "nfs4 from server:/x" in named.text
    assert "local_lock=all" in locks.text
    assert "stalls" in state.text


@pytest.mark.parametrize(
    ("line", "said"),
    [("files systemd # sss", []), ("files [NOTFOUND = continue] ldap", ["from ldap"]), ("sss files", ["from sss;"])],
)
def test_the_doctor_names_where_accounts_come_from(tmp_path, line, said):
    (tmp_path / "nsswitch").write_text(f"#passwd: nis\npasswd:\t{line}\ngroup: winbind\n")
    assert [one.text[:9] for one in account_lines(tmp_path / "nsswitch")] == said


def test_what_this_node_serves_counts_under_each_of_its_names(tmp_path, monkeypatch):
    (tmp_path / "etab").write_text("/export/our\\040home\t*(rw)\n/srv/data\ta(rw)\n/srv/data\tb(ro)\n")
    monkeypatch.setattr(network_mounts, "EXPORTS", str(tmp_path / "etab"))
    places = ("8:1 / /", "8:1 /home /export/our\\040home", "8:1 /srv/data/a /a", "8:1 /srv/x /x", "8:2 / /home/own")
    mounts = procfs.parse_mounts("\n".join(f"1 0 {one} rw - ext4 disk rw" for one in places).encode())
    network = NetworkMounts(mounts)
    assert network.exported == ["/a", "/export/our home", "/home", "/srv/data"]
    assert [network.kind_at(path) for path in ("/home/ana", "/home/own/x", "/srv/database")] == ["nfs", "", ""]
    (named,) = site_lines(replace(find_paths(), state="/home/ana"), mounts)
    assert "/home (served by this node)" in named.text


@pytest.mark.parametrize("order", [1, -1], ids=["to the client", "to the server"])
@pytest.mark.parametrize(("address", "shared"), [("10.0.0.1", True), ("10.0.0.2", False)])
def test_a_server_and_its_client_know_that_they_share_a_directory(tmp_path, monkeypatch, order, address, shared):
    (place := tmp_path.resolve() / "share").mkdir()
    device = f"{os.major(place.stat().st_dev)}:{os.minor(place.stat().st_dev)}"
    server, client = f"1 0 {device} / / rw - ext4 disk rw", f"1 0 {device} / / rw - nfs4 s:/ rw,addr={address}"
    (tmp_path / "etab").write_text(f"{place}\t*(rw)\n")
    monkeypatch.setattr(network_mounts, "EXPORTS", str(tmp_path / "etab"))
    monkeypatch.setattr(volumes, "interface_addresses", lambda: [("eth0", "10.0.0.1")])
    source, destination = (server, client)[::order]
    monkeypatch.setattr(procfs, "mounts", lambda *_: procfs.parse_mounts(source.encode()))
    (saved := Directories("", True)).record([str(place)], set(), 1 << 62)
    monkeypatch.setattr(procfs, "mounts", lambda *_: procfs.parse_mounts(destination.encode()))
    assert is_shared(str(place), saved.nodes) == shared
