"""`omview run --net home` in a lab: connections survive moves, and what goes wrong around them."""

from __future__ import annotations

import os
import shlex
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.e2e.refusalkit import refused
from tests.support.lab.cluster import Screen
from tests.support.lab.netkit import GUEST, HOME, SERVER, TRAFFIC, Scene, ended_well, hear, say
from tests.support.waiting import wait_for

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.slow]

REFUSED = "ConnectionRefusedError"
WHO = shlex.join((*TRAFFIC, "who"))

WRITES_AND_CLOSES = """
import socket, sys
with socket.create_connection((sys.argv[1], 7001), 0.5) as sock:
    sent = 0
    try:
        while True:
            sent += sock.send(bytes(65536))
    except TimeoutError:
        pass
print("sent", sent, flush=True)
sys.stdin.readline()
"""
TELLS_ITS_TIMER = """
import socket, struct, sys
sock = socket.create_connection((sys.argv[1], 7000))
print("up", flush=True)
sys.stdin.readline()
timer_us, = struct.unpack("8xI", sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 12))
sock.send(b"x")
print(timer_us / 1e6, sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG))
"""
READS_LATE = """
import socket, sys
listener = socket.create_server(("", 7001))
print("up", flush=True)
sys.stdin.readline()
print("sent", len(listener.accept()[0].makefile("rb").read()))
"""


@pytest.mark.long
@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give hosts addresses of IPv6")
def test_four_jobs_move_at_once_with_all_kinds_of_traffic(scene: Scene) -> None:
    for number in (1, 3):  # node2 has no IPv6
        address = f"fd77::{number}/64 dev eth0"
        scene.sh(f"node{number}", f"ip address add {address} nodad", undo=f"ip address del {address}")
    scene.beside("node3", *TRAFFIC, "serve", "7000")
    hosts = {"datagrams": SERVER, "call": "fd77::3", "get": SERVER, "put": "fd77::3"}
    pause = {"get": ["0.02"], "put": ["0.02"]}
    jobs = [
        scene.job(role, *TRAFFIC, role, host, "7000", scene.stop, *pause.get(role, ())) for role, host in hosts.items()
    ]
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(scene.tour, hosts))
    for job in jobs:
        assert scene.figures(job)["rounds"] > 4


@pytest.mark.long
def test_uploads_go_on_that_the_kernel_kept_sending_during_the_dump(scene: Scene) -> None:
    server = scene.beside("node3", *TRAFFIC, "serve", "7000")
    assert server.stdout is not None
    threading.Thread(target=server.stdout.read, daemon=True).start()  # it prints a line for each upload
    roles = {f"put{number}": ("put", "0.02") for number in range(3)} | {"closes": ("hand_in",)}
    jobs = [scene.job(name, *TRAFFIC, role, SERVER, "7000", scene.stop, *more) for name, (role, *more) in roles.items()]
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(scene.tour, roles))
    for job in jobs:
        assert scene.figures(job)["rounds"] > 4


def test_a_port_of_home_leads_to_the_job_and_can_be_changed(scene: Scene) -> None:
    omview = scene.cluster.omview
    scene.job("web", "--port", "8080:80", *TRAFFIC, "serve", "80")
    callers = [scene.beside("node3", *TRAFFIC, role, HOME, "8080", scene.stop) for role in ("talk", "crowd")]
    scene.tour("web")
    slowly = ("--limit", "8M")  # so long that SYNs are repeated
    assert omview("node1", "migrate", "web", "node2", *slowly, "--yes").returncode == 0  # it has a UDP port too
    for caller in callers:
        scene.figures(caller)
    assert scene.who("node3", HOME, 8080) == SERVER
    assert scene.who("node3", GUEST, 8080) == REFUSED
    refused(scene.run("--port", "8080", "true"), "Port 8080", "taken")
    refused(scene.run("--port", "80", "true"), "privileged", "8080:80")

    scene.cluster.until("web", "node3", state="running")
    changed = omview("node3", "job", "web", "port", "127.0.0.1:8081:80", "no-port", "8080")
    assert changed.stdout == "web: port 127.0.0.1:8081:80\n", changed
    assert scene.who("node1", "localhost", 8081) == "169.254.213.2"
    assert [scene.who("node3", HOME, port) for port in (8080, 8081)] == [REFUSED] * 2
    assert "127.0.0.1:8081:80" in omview("node1", "jobs").stdout
    assert scene.cluster.jobs()["web"]["ports"] == [{"address": "127.0.0.1", "home": 8081, "job": 80}]
    assert omview("node1", "job", "web", "port", "[::]:8082:80").returncode == 0
    assert scene.who("node1", "::1", 8082) == "fd6f:6d76:6965:7700::4"
    omview("node1", "kill", "web")
    wait_for(lambda: not scene.sh("node1", "ss -Hltn sport 8081; pgrep -f 'pass[t].* --fd' || true"))


@pytest.mark.long
def test_of_homes_loopback_a_job_reaches_the_named_ports_and_the_name_server(scene: Scene) -> None:
    for port in ("7000", "7002"):
        scene.beside("node1", *TRAFFIC, "serve", port)
    job = scene.job("local", "--home-port", "7000", *TRAFFIC, "talk", "localhost", "7000", scene.stop)
    scene.tour("local")
    scene.figures(job)
    others = "; ".join(f"{WHO} {host} 7002" for host in ("127.0.0.1", "169.254.213.2", "192.0.0.1", HOME))
    assert scene.run("--on", "node2", "--home-port", "7000", "sh", "-c", others).stdout.split() == [REFUSED] * 3 + [
        HOME
    ]


@pytest.mark.long
@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give one host other files in /etc")
def test_names_resolve_as_at_home(scene: Scene) -> None:
    scene.beside("node1", *TRAFFIC, "names", "127.0.0.53", "10.77.0.99")
    files = {"resolv.conf": "nameserver 127.0.0.53\nsearch home.test\n", "hosts": "10.77.0.98 printer\n"}
    for name, text in files.items():
        (scene.place / name).write_text(text)
        scene.sh("node1", f"mount --bind {scene.place}/{name} /etc/{name}", undo=f"umount /etc/{name}")
    job = scene.job("names", "sh", "-c", "echo up; read go; getent hosts db printer")
    scene.cluster.migrate("names", "node2")
    assert ended_well(job).split() == ["10.77.0.99", "db.home.test", "10.77.0.98", "printer"]


@pytest.mark.long
@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give one host other files in /etc")
@pytest.mark.parametrize("server", ["10.78.0.1", "fd78::1", "127.0.0.53"])
def test_a_lookup_that_fails_at_once_at_home_does_so_in_the_job(scene: Scene, server: str) -> None:
    (scene.place / "resolv.conf").write_text(f"nameserver {server}\noptions timeout:30\n")
    scene.sh("node1", f"mount --bind {scene.place}/resolv.conf /etc/resolv.conf", undo="umount /etc/resolv.conf")
    assert scene.run("--net", "home", "timeout", "20", "getent", "hosts", "db.home.test").returncode == 2


@pytest.mark.long
@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give hosts addresses of IPv6")
@pytest.mark.parametrize("family", ["-4", "-6"])
def test_a_home_with_routes_of_one_family_serves_both(scene: Scene, family: str) -> None:
    scene.beside("node1", *TRAFFIC, "serve", "7000")
    scene.sh("node1", f"ip {family} route add default dev eth0", undo=f"ip {family} route del default")
    if family == "-6":
        scene.sh("node1", "ip route del 10.77.0.0/24", undo="ip route replace 10.77.0.0/24 dev eth0")
    script = f"{WHO} 127.0.0.1 7000; echo up; read go; {WHO} fd77::1 7000"
    job = scene.job("both", "--home-port", "7000", "sh", "-c", script, ready="127.0.0.1")
    scene.sh("node1", "ip address add fd77::1/64 dev eth0 nodad", undo="ip address del fd77::1/64 dev eth0")
    assert ended_well(job).split() == ["up", "fd77::1"]
    scene.sh("node1", "ip route replace 10.77.0.0/24 dev eth0")
    wait_for(lambda: scene.cluster.omview("node1", "nodes", "--json").stdout.count('"up"') == 3)


@pytest.mark.long
@pytest.mark.parametrize("then", ["moves", "ends"])
def test_what_a_job_wrote_before_it_closed_still_arrives(scene: Scene, then: str) -> None:
    reader = scene.beside("node3", sys.executable, "-c", READS_LATE)
    job = scene.job("writer", "--on", "node2", sys.executable, "-c", WRITES_AND_CLOSES, SERVER, ready=None)
    sent = hear(job, "sent")
    if then == "moves":
        scene.cluster.migrate("writer", "node1")
    else:
        ended_well(job)
    assert ended_well(reader) == sent


@pytest.mark.long
@pytest.mark.parametrize("host", [SERVER, "127.0.0.1"])
def test_a_moved_connection_keeps_its_short_timer_and_its_large_segments(scene: Scene, host: str) -> None:
    scene.beside("node3" if host == SERVER else "node1", *TRAFFIC, "serve", "7000")
    job = scene.job("quick", "--home-port", "7000", sys.executable, "-c", TELLS_ITS_TIMER, host)
    scene.cluster.migrate("quick", "node2")
    timer_s, segment = map(float, ended_well(job).split())
    assert timer_s < 0.5
    assert segment > 9000


@pytest.mark.long
def test_a_caller_that_the_job_leaves_waiting_keeps_it_where_it_is(scene: Scene) -> None:
    job = scene.job("deaf", "--port", "7001", sys.executable, "-c", READS_LATE)
    scene.sh("node3", f"bash -c 'echo hello > /dev/tcp/{HOME}/7001'")
    refused(scene.cluster.omview("node1", "migrate", "deaf", "node2"), "waits at port 7001")
    assert ended_well(job) == "sent 6\n"


@pytest.mark.usefixtures("cannot_restore")
def test_connections_survive_a_move_that_is_taken_back_and_engines_that_die(scene: Scene) -> None:
    scene.beside("node3", *TRAFFIC, "serve", "7000")
    job = scene.job("steady", *TRAFFIC, "talk", SERVER, "7000", scene.stop)
    for there in ("node3", "node1"):
        refused(scene.cluster.omview("node1", "migrate", "steady", "node2"), "stays on")
        scene.cluster.migrate("steady", there)
        if there == "node3":
            scene.cluster.restart("node3")
            scene.cluster.restart("node1")
            scene.cluster.until("steady", state="running")
    scene.figures(job)


@pytest.mark.long
def test_the_settings_choose_the_net_and_limit_it(scene: Scene) -> None:
    for port in ("7000", "7002"):
        scene.beside("node3", *TRAFFIC, "serve", port)
    config = "$XDG_CONFIG_HOME/omview/config.toml"
    scene.callback(scene.cluster.restart, "node1")
    added = f"-e '1i net = \"home\"' -e '1i net_allow = [\"{SERVER}:7000\"]'"
    scene.sh("node1", f"sed -i {added} {config}", undo=f"sed -i 1,2d {config}")
    scene.cluster.restart("node1")
    (scene.place / "lines").write_text(f"{WHO} {SERVER} 7000; {WHO} {SERVER} 7002\n")
    each = ("--on", "node2", "--each", str(scene.place / "lines"))
    assert scene.run(*each).stdout.split() == [HOME, REFUSED]
    assert scene.run("--net", "host", *each).stdout.split() == [GUEST, GUEST]


@pytest.mark.long
def test_a_job_without_traffic_has_no_passt_and_its_children_stay_with_it(scene: Scene) -> None:
    job = scene.job("family", "sh", "-c", "sleep 4711 & echo up; read go; kill $!")
    wait_for(lambda: not scene.sh("node1", "pgrep -f 'pass[t].* --fd' || true"))
    child = scene.sh("node1", "pgrep -xf 'sleep 4711'").strip()
    refused(scene.cluster.omview("node1", "migrate", child, "node2"), "network of its own", "Move all of the job")
    scene.cluster.migrate("family", "node2")
    assert (
        "with --net home break when node1 goes off"
        in scene.cluster.omview("node1", "drain", "node1", "--dry-run").stdout
    )
    say(job, "")
    ended_well(job)


@pytest.mark.long
def test_a_person_is_asked_once(scene: Scene) -> None:
    for answer, expected in (("n\n", "was not started"), ("y\n", "ran"), ("", "^ran")):
        screen = Screen(scene.cluster.words("node1", "sh", "-ic", "omview run --net home echo ran"))
        scene.callback(screen.close)
        if answer:
            screen.wait("Allow that in this cluster")
            screen.type(answer)
        screen.wait(expected)
