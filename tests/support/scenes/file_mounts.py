"""Scenes of the file service in which pods have mounts on home's names.  They run like those of `file_service.py`."""

import contextlib
import errno
import os
import signal
import sys
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from multiprocessing import Pipe
from pathlib import Path

import pytest

from omcore.files.service.view.order import LONG_TERM_S
from omcore.host.linux import syscalls
from omcore.shim import mixed_root, view_calls
from tests.support.scenes.file_service import BASE, SERVER, main, sh, signal_server, view_for
from tests.support.waiting import wait_for

MOUNTS = {}


def scene(function):
    MOUNTS[function.__name__] = function


def read(path):
    return Path(path).read_text().strip()


def exists(path):
    return os.path.exists(path)


def device(path):
    return os.stat(path).st_dev


class Pod:
    """A process whose root is built as a shim builds it.  The node's file or directory at each of `own` says "node"."""

    def __init__(self, home, own=(), at_home=("/",), job="job", meanwhile=lambda pod: None):
        name = f"{home.name}-{job}"
        self.door = SERVER.grant(name, (0, 1), home.name, BASE / f"lease-{name}", "127.0.0.1")
        self.view = view_for(home.name, self.door)
        self.view.admit(self.door)
        self._line, theirs = Pipe()
        self.pid = os.fork()
        if self.pid == 0:
            try:
                self._serve(theirs, [home / path for path in own], list(map(str, at_home)))
            except BaseException:
                traceback.print_exc()
            os._exit(0)
        theirs.close()
        points = self._line.recv()
        meanwhile(self)
        self("ask", view_calls.Begin(self.door.grant, tuple(map(os.fsencode, points))))

    def _serve(self, line, own, at_home):
        socket = os.open(self.view.socket, os.O_PATH)
        syscalls.unshare(syscalls.CLONE_NEWNS)
        for number, path in enumerate(own):
            if path.is_dir():
                syscalls.mount("own", str(path), "tmpfs")
                (path / "f").write_text("node")
            else:
                (file := BASE / f"own-{os.getpid()}-{number}").write_text("node")
                syscalls.mount(str(file), str(path), flags=syscalls.MS_BIND)
        _, (mounts,) = view_calls.ask(socket, view_calls.Attach(self.door.grant), 30)
        on_node = ["/proc", "/dev"] if "/" in at_home else ["/"]
        line.send(mixed_root.enter(mounts, at_home, [*on_node, *map(str, own)], [], []))
        while True:
            work, arguments = line.recv()
            try:
                line.send(view_calls.ask(socket, *arguments, 30) if work == "ask" else work(*arguments))
            except OSError as error:
                line.send(error)

    def __call__(self, work, *arguments):
        self._line.send((work, [str(one) if isinstance(one, Path) else one for one in arguments]))
        if isinstance(result := self._line.recv(), OSError):
            raise result
        return result

    def error(self, work, *arguments):
        with pytest.raises(OSError) as raised:
            self(work, *arguments)
        return raised.value.errno

    def lost(self):
        return self.view.barrier(self.door.grant, 30).lost

    def end(self):
        os.kill(self.pid, signal.SIGKILL), os.waitpid(self.pid, 0)


@contextlib.contextmanager
def reboot():
    signal_server(signal.SIGKILL)
    yield
    SERVER.review()


def mount(path):
    syscalls.mount("disk", str(path), "tmpfs")


@scene
def a_covered_file_stays_covered_when_home_replaces_or_removes_it(home, a, b):
    sh("echo 0 >conf", home)
    pod, plain = Pod(home, ["conf"]), Pod(home, job="plain")
    for number in "12":
        sh(f"echo {number} >new; mv new conf", home)
        assert (pod.lost(), pod(read, home / "conf"), plain(read, home / "conf")) == ("", "node", number)
    for number, change in enumerate(("mv conf old", "ln -s old conf")):
        sh(change, home)
        assert (pod.lost(), pod(read, home / "conf"), plain(read, home / "old")) == ("", "node", "2")
        asking = Pod(home, job=f"asking-{number}")
        asking.error(read, home / "conf")
        assert f"{home}/conf" in asking.lost()
    sh("rm conf; echo 3 >conf", home)
    assert (pod.lost(), pod(read, home / "conf"), plain(read, home / "conf")) == ("", "node", "3")
    sh("rm conf", home), pod.lost(), pod.end()
    wait_for(lambda: not plain.lost() and not plain(exists, home / "conf"))


@scene
def a_covered_directory_stays_where_it_is_when_home_renames_it(home, a, b):
    sh("mkdir own; echo old >own/f", home)
    pod = Pod(home, ["own"])
    sh("mv own old; mkdir own; echo new >own/f", home)
    assert (pod.lost(), pod(read, home / "old/f"), pod(read, home / "own/f")) == ("", "old", "node")


@scene
def a_job_is_lost_if_home_moves_a_directory_above_its_mount(home, a, b):
    sh("mkdir -p up/own", home)
    pod, plain = Pod(home, ["up/own"]), Pod(home, job="plain")
    sh("mv up old; mkdir -p up/own; echo new >up/own/f", home)
    assert f"{home}/up, above its mount on {home}/up/own" in pod.lost()
    assert (plain.lost(), plain(read, home / "up/own/f")) == ("", "new")


@scene
def a_job_is_lost_if_home_replaces_the_place_that_it_uses(home, a, b):
    sh("mkdir used idle; echo old >used/f", home)
    pod = Pod(home, at_home=[home / "used", home / "idle"])
    assert pod(read, home / "used/f") == "old"
    sh("mv idle idle.old; mkdir idle; echo new >idle/f", home)
    assert (pod.lost(), pod(read, home / "idle/f")) == ("", "new")
    sh("mv used used.old; mkdir used", home)
    assert f"{home}/used" in pod.lost()


@scene
def no_other_job_can_take_a_mount_away(home, a, b):
    sh("mkdir -p up/own", home)
    pod, plain = Pod(home, ["up/own"]), Pod(home, job="plain")
    assert plain.error(os.rmdir, home / "up/own") == plain.error(os.rename, home / "up/own", home / "x") == errno.EBUSY
    pod(os.rename, home / "up", home / "moved")
    plain.view.abandon(plain.door.grant)
    assert plain.error(os.mkdir, home / "moved") == errno.EEXIST  # it makes the kernel look the name up again
    assert (pod.lost(), pod(read, home / "moved/own/f")) == ("", "node")


@scene
def mounts_outlast_a_reboot_that_gives_their_places_new_file_systems(home, a, b):
    sh("mkdir own memory disk store; echo kept >store/f", home)
    mount(home / "own"), mount(home / "memory")
    syscalls.mount(str(home / "store"), str(home / "disk"), flags=syscalls.MS_BIND)
    pod = Pod(home, ["own"])
    pod(os.chdir, home / "disk")
    before = [pod(device, home / name) for name in ("own", "memory", "disk")]
    assert (len(set(before)), pod(os.listdir, home / "memory")) == (3, [])
    with reboot():
        for name in ("own", "memory", "disk"):
            syscalls.unmount(str(home / name))
        syscalls.mount(str(home / "store"), str(home / "disk"), flags=syscalls.MS_BIND)
        mount(home / "memory"), mount(home / "own")
        sh("echo new >memory/f; echo new >own/f", home)
    assert (pod.lost(), pod(read, "../own/f"), pod(read, "../memory/f"), pod(read, "f")) == ("", "node", "new", "kept")
    assert [pod(device, home / name) for name in ("own", "memory", "disk")] == before


@scene
def a_mount_in_use_outlasts_a_reboot_that_replaces_the_one_above_it_too(home, a, b):
    """As with /run/lock.  The news about the two comes from different lanes, in any order."""
    (run := home / "run").mkdir()

    def boot():
        mount(run), (run / "lock").mkdir(), mount(run / "lock")

    boot()
    pod = Pod(home)
    for number in range(8):
        (run / "lock/f").write_text(str(number))
        assert (pod.lost(), pod(os.listdir, run / "lock"), pod(read, run / "lock/f")) == ("", ["f"], str(number))
        with reboot():
            syscalls.unmount(str(run))
            boot()


@scene
def a_login_s_mount_outlasts_a_reboot_and_goes_with_a_logout(home, a, b):
    """As with /run/user/UID, where the directory between the two mounts is new at each boot."""
    (run := home / "run").mkdir()
    login = run / "user/1000"

    def boot():
        mount(run), login.mkdir(parents=True), mount(login)

    boot()
    pod = Pod(home)
    for number in range(4):
        (login / "f").write_text(str(number))
        assert (pod.lost(), pod(os.listdir, login), pod(read, login / "f")) == ("", ["f"], str(number))
        with reboot():
            syscalls.unmount(str(run))
            boot()
    assert (pod.lost(), pod(os.listdir, login)) == ("", [])
    syscalls.unmount(str(login))
    login.rmdir()
    wait_for(lambda: not pod.lost() and not pod(exists, login))


def start_container(place):
    """In a pod: fork a process that covers a place in its own namespace, as bubblewrap does, and return its PID."""
    ready, tell = os.pipe()
    if not (pid := os.fork()):
        syscalls.unshare(syscalls.CLONE_NEWNS)
        mount(place)
        Path(place, "f").write_text("container")
        os.write(tell, b".")
        signal.pause()
    os.read(ready, 1)
    return pid


def end_container(pid):
    os.kill(pid, signal.SIGKILL), os.waitpid(pid, 0)


@scene
def a_containers_mount_outlasts_the_server_and_ends_with_the_container(home, a, b):
    sh("mkdir -p above/covered; echo home >above/covered/f", home)
    pod = Pod(home)
    box = pod(start_container, covered := home / "above/covered")
    inside = f"/proc/{box}/root{covered}/f"
    with reboot():
        pass
    assert (pod.lost(), pod(read, covered / "f"), pod(read, inside)) == ("", "home", "container")
    with reboot():
        sh("rm -r above/covered; mkdir above/other above/covered", home)
    assert (pod.lost(), pod(read, inside)) == ("", "container")
    pod(end_container, box)
    pod(os.rmdir, covered)


@scene
def a_job_is_lost_if_home_moves_a_directory_above_its_containers_mount(home, a, b):
    sh("mkdir -p above/covered", home)
    pod = Pod(home)
    pod(start_container, home / "above/covered")
    sh("mv above elsewhere", home)
    wait_for(lambda: "above its mount" in pod.lost())


@scene
def a_disk_may_be_unmounted_but_one_in_use_must_be_back_after_a_reboot(home, a, b):
    sh("mkdir ejected idle used", home)
    for name in ("ejected", "idle", "used"):
        mount(home / name), (home / name / "f").write_text(name)
    pod = Pod(home)
    assert [pod(read, home / name / "f") for name in ("ejected", "used")] == ["ejected", "used"]
    syscalls.unmount(str(home / "ejected"))
    wait_for(lambda: not pod.lost() and not pod(exists, home / "ejected/f"))
    with reboot():
        syscalls.unmount(str(home / "idle"))
    assert (pod.lost(), pod(exists, home / "idle/f")) == ("", False)
    with reboot():
        syscalls.unmount(str(home / "used"))
    assert f"unmounted {home}/used" in pod.lost()


@scene
def a_pod_does_not_begin_without_a_mount_that_it_has_made(home, a, b):
    sh("echo 0 >conf", home)
    with pytest.raises(OSError, match=f"has just replaced {home}/conf"):
        Pod(home, ["conf"], meanwhile=lambda pod: (sh("echo 1 >new; mv new conf", home), pod.lost()))


@scene
def the_way_to_a_mount_has_no_term_and_so_needs_no_view(home, a, b):
    sh("mkdir -p up/own up/disk", home)
    mount(home / "up/disk")
    pod = Pod(home, ["up/own"])
    over = time.monotonic() + LONG_TERM_S + 0.1
    os.kill(view := pod.view.pid(), signal.SIGSTOP)
    with ThreadPoolExecutor() as pool:
        try:
            wait_for(lambda: time.monotonic() > over)
            for name in ("own", "disk"):
                pool.submit(pod, os.open, home / "up" / name, os.O_PATH).result(20)
        finally:
            os.kill(view, signal.SIGCONT)


if __name__ == "__main__":
    main(sys.argv[1:], MOUNTS)
