"""The README's first example on machines without apt, dpkg or a compiler, installed from the offline wheel.

`desk` and `ash` are namespaces with an sshd on the loopback, in a root file system of Debian testing's programs that
calls itself Rocky Linux.  They have no name server and no registry.  `birch` is this machine's system, with another
Python and the home of `desk`.  Building all that takes the network and some minutes: make test-install.
"""

import contextlib
import os
import shutil
import socket
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from omcore.setup.local.criu.fetch import SUITES
from omcore.setup.local.criu.mirror import find_mirror
from omcore.setup.local.criu.suite import Suite
from tests.support import covering
from tests.support.addkit import MARKS, PRIVSEP, SSHD
from tests.support.sshkit import is_listening
from tests.support.transcript import BASHRC, Terminal
from tests.support.userkit import OPEN_FUSE
from tests.support.waiting import wait_for
from tools.setup.offline_wheel import offline_wheel

pytestmark = [
    *MARKS,
    pytest.mark.long,
    pytest.mark.criu,
    pytest.mark.lab,
    pytest.mark.online,
    pytest.mark.timeout(900),
    pytest.mark.skipif(not os.environ.get("OMVIEW_TEST_WITHOUT_APT"), reason="make test-install"),
    pytest.mark.skipif(os.geteuid() != 0, reason="it takes root"),
]

PROJECT = Path(__file__).parents[2]
UID, HOME = 61238, "/home/newcomer"
ACCOUNT = f"newcomer:*:{UID}:{UID}::{HOME}:/bin/bash\n"
PROGRAMS = "base-files bash dash coreutils grep hostname libstdc++6 mount pipx openssh-client openssh-server".split()
INSTALL = "pipx install --python python3.15 /srv/*.whl"
HOSTS = ("desk", "ash", "birch")


def sh(script, place):
    subprocess.run(["sh", "-ec", script], cwd=place, check=True, stdout=subprocess.DEVNULL)


def write(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)


@pytest.fixture(scope="module")
def system():
    """The root file system, with the offline wheel in /srv.  OMVIEW_TEST_WHEEL names one that is built already."""
    with tempfile.TemporaryDirectory(prefix="omv", dir="/var/tmp") as name:
        root, suite = Path(name), Suite(find_mirror(), SUITES[0])
        for package in sorted(suite.with_dependencies(*PROGRAMS), key=lambda one: one["Package"] != "base-files"):
            if package["Package"] not in ("apt", "dpkg"):
                suite.unpack(package, root)
        subprocess.run(["bash", PROJECT / "tools/setup/guest_python.sh", root], check=True)
        write(root / "etc/passwd", f"root:*:0:0::/:/bin/sh\nsshd:*:99:99::/:/bin/false\n{ACCOUNT}")
        write(root / "etc/group", f"root:x:0:\ntty:x:5:\nnewcomer:x:{UID}:\n")
        write(root / "etc/os-release", 'ID=rocky\nID_LIKE="rhel centos fedora"\nVERSION_ID=10.0\n')
        sh(
            f"mkdir -p srv .old .{HOME}; touch etc/machine-id etc/resolv.conf etc/hosts; rm -rf usr/share/keyrings",
            root,
        )
        # The package's own script would do this, and pip does not start without the file.
        sh("cat usr/share/ca-certificates/*/*.crt >etc/ssl/certs/ca-certificates.crt; chmod -R a+rX etc/ssl", root)
        if not (wheel := os.environ.get("OMVIEW_TEST_WHEEL")):
            subprocess.run([sys.executable, "-m", "build", "--wheel", "-o", root / "tmp", PROJECT], check=True)
            wheel = offline_wheel(next(root.glob("tmp/*.whl")))
        shutil.copy(wheel, root / "srv")
        sh("chmod a+rX . srv srv/* etc/passwd etc/group etc/os-release etc/machine-id", root)
        yield root


@pytest.fixture
def desk(system):
    """A terminal on `desk`, from where ssh reaches the other hosts."""
    with tempfile.TemporaryDirectory(prefix="omv", dir="/var/tmp") as name, contextlib.ExitStack() as stack:
        top = Path(name)
        write(top / "passwd", Path("/etc/passwd").read_text() + ACCOUNT)
        write(top / "group", f"{Path('/etc/group').read_text()}newcomer:x:{UID}:\n")
        sh("for key in host me; do ssh-keygen -q -t ed25519 -N '' -f $key; done", top)
        ports = dict(zip(HOSTS, free_ports(), strict=True))
        config = "".join(f"Host {host}\nPort {port}\n" for host, port in ports.items())
        config += "Host *\nHostName 127.0.0.1\nUser newcomer\nBatchMode yes\nLogLevel ERROR\nIdentitiesOnly yes\n"
        for home in HOSTS[:2]:
            write(top / home / ".bashrc", BASHRC)
            write(top / home / ".config/omview/config.toml", 'listen = ["127.0.0.1"]\nport = 0\n')
            write(top / home / ".ssh/config", config)
            write(top / home / ".ssh/known_hosts", f"* {(top / 'host.pub').read_text()}")
            sh(f"cp me {home}/.ssh/id_ed25519; cp me.pub {home}/.ssh/authorized_keys; chown -R {UID}:{UID} {home}", top)
        for host, port in ports.items():
            start(top, system, host, port, stack)
        ssh = [
            "ssh",
            "-F",
            top / "desk/.ssh/config",
            "-i",
            top / "me",
            f"-oUserKnownHostsFile={top}/desk/.ssh/known_hosts",
        ]
        yield Terminal(stack, [*ssh, "-tt", "desk", "stty cols 200 rows 40; TERM=dumb exec bash"])


def free_ports():
    with contextlib.ExitStack() as stack:
        return [stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in HOSTS]


def start(top, system, host, port, stack):
    """Start a host, all of whose processes end with it."""
    write(top / f"{host}.id", f"{port:032}\n")
    write(
        top / f"{host}.sshd",
        f"ListenAddress 127.0.0.1:{port}\nHostKey /run/host\nPidFile none\nStrictModes no\nUsePAM no\n"
        f"SetEnv PATH={HOME}/.local/bin:/usr/local/bin:/usr/bin:/bin XDG_RUNTIME_DIR=/run/user/{UID} LANG=C.UTF-8"
        " PIP_CONFIG_FILE=/dev/null PIP_NO_INDEX=1 PIP_FIND_LINKS=/usr/share/python-wheels\n",
    )
    if host == "birch":
        root, home, enter = "", "desk", [f"exec {SSHD}"]
        steps = [covering.accounts(str(top)), f"mount -t tmpfs none {PROJECT}", "mount -t tmpfs -o mode=755 none /home"]
        steps += [f"mkdir {HOME}", "touch /etc/machine-id"]
    else:
        root, home = system, host
        enter = [f"cd {root}", "pivot_root . .old", "umount -l /.old", "exec /usr/sbin/sshd"]
        steps = [f"mount --bind {root} {root}", f"mount -t proc proc {root}/proc"]
        steps += [f"mount --rbind /{name} {root}/{name}" for name in ("dev", "sys")]
    steps += [f"mount -t tmpfs none {root}{place}" for place in ("/dev/shm", "/tmp", "/var/log")]
    steps += [f"mount -t tmpfs -o mode=755 none {root}/run", f"mkdir -p {root}{PRIVSEP} {root}/run/user"]
    steps += [
        f"install -d -m 700 -o {UID} {root}/run/user/{UID}",
        f"cp host {host}.sshd {root}/run",
        f"hostname {host}",
    ]
    steps += [f"mount --bind {home} {root}{HOME}", f"mount --bind {host}.id {root}/etc/machine-id", *enter]
    script = f"umask 022; {OPEN_FUSE} && {' && '.join(steps)} -D -q -f /run/{host}.sshd"
    words = ["unshare", "-mup", "--mount-proc", "--kill-child", "sh", "-c", script]
    server = stack.enter_context(subprocess.Popen(words, cwd=top, stdout=subprocess.PIPE))
    stack.callback(server.communicate)
    stack.callback(server.kill)
    wait_for(lambda: is_listening(port))


def typed(terminal, line, status=0):
    ended, output = terminal.type(line)
    assert ended == status, f"{line}\n{output}"
    return output


def test_the_first_example_works_offline(desk):
    assert typed(desk, "type -P apt apt-get dpkg dpkg-deb cc gcc gpg gpgv sqv criu", status=1) == ""
    blocks = (PROJECT / "README.md").read_text("utf-8").split("```")[1::2]
    *lines, kill = next(block for block in blocks if "omview add" in block).strip().splitlines()
    for line in lines:
        typed(desk, line.replace("python3.15 .", "python3.15 /srv/*.whl"))
    desk.expect(r"ash\r")
    typed(desk, kill)


def test_the_home_of_pipx_also_serves_a_machine_with_another_python(desk):
    typed(desk, INSTALL.replace("python3.15", python := "/usr/local/python/bin/python3.15"))
    typed(desk, f"ssh birch test ! -e {python}")
    assert "now starts the right omview on each" in typed(desk, "omview add birch")
    assert "pipx" in typed(desk, "omview version")
    assert "releases" in typed(desk, "omview --host birch version")
    assert typed(desk, "omview run --on birch -- uname -n </dev/null | cat").strip() == "birch"
    assert "it has left" in typed(desk, "omview remove --yes birch")


def test_without_the_criu_of_the_wheel_the_doctor_asks_for_a_mirror_and_uses_it(desk, system):
    typed(desk, f"{INSTALL} && rm $(pipx environment -V PIPX_HOME)/venvs/*/lib/*/*/omview_bundled/criu-*")
    assert "OMVIEW_DEBIAN_MIRROR=" in typed(desk, "omview doctor --fix", status=1)
    for name in ("resolv.conf", "hosts"):
        shutil.copy(f"/etc/{name}", system / "etc")
    try:
        said = typed(desk, f"TERM=xterm OMVIEW_DEBIAN_MIRROR={find_mirror()} omview doctor --fix")
    finally:
        sh(": >etc/resolv.conf; : >etc/hosts", system)
    assert "a program was saved and restored" in said
