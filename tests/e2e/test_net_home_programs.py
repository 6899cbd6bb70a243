"""Programs that people run, with `--net home` over three hops and home again: `make test-net-home`."""

from __future__ import annotations

import glob
import hashlib
import os
import random
import subprocess
import sys
import time
from pathlib import Path

import pytest

from tests.support.lab.netkit import GUEST, HOME, SERVER, TOUR, TRAFFIC, Process, Scene, ended_well, hear, say
from tests.support.sshkit import SSHD
from tests.support.waiting import wait_for

pytestmark = [
    pytest.mark.lab,
    pytest.mark.criu,
    pytest.mark.slow,
    pytest.mark.skipif(not os.environ.get("OMVIEW_TEST_NET_HOME"), reason="takes minutes: make test-net-home"),
]

GO = """package main
import ("fmt"; "net"; "net/http")
func main() {
    listener, _ := net.Listen("tcp", ":80")
    fmt.Println("up")
    http.Serve(listener, http.FileServer(http.Dir(".")))
}
"""
KEEPS_ITS_CONNECTION = """
import http.client, sys
connection = http.client.HTTPConnection(sys.argv[1], 8080)
connection.connect()
connection.auto_open = False
print("up", flush=True)
for line in sys.stdin:
    connection.request("GET", "/page")
    print(connection.getresponse().read().decode(), line, end="", flush=True)
"""
WEB = """
import hashlib
from aiohttp import web
async def echo(request):
    socket = web.WebSocketResponse()
    await socket.prepare(request)
    async for message in socket:
        await socket.send_str("heard " + message.data)
    return socket
async def digest(request):
    return web.Response(text=hashlib.sha256(await request.content.read()).hexdigest())
app = web.Application()
app.add_routes([web.get("/echo", echo), web.put("/digest", digest), web.static("/files", ".")])
web.run_app(app, port=7000, print=lambda _: print("up", flush=True))
"""
WEBSOCKET = """
import aiohttp, asyncio, sys
async def main():
    async with aiohttp.ClientSession() as session, session.ws_connect(sys.argv[1]) as socket:
        print("up", flush=True)
        for line in sys.stdin:
            await socket.send_str(line.strip())
            print(await socket.receive_str(), flush=True)
asyncio.run(main())
"""


def converse(scene: Scene, name: str, process: Process, question: str, answer: str) -> None:
    """Ask at home and after each hop; {} is the number of the question."""
    for number, node in enumerate(("", *TOUR), 1):
        if node:
            scene.cluster.migrate(name, node)
        say(process, question.format(number))
        hear(process, answer.format(number))


def tour_connected(scene: Scene, name: str, port: int) -> None:
    """Move a job while it has one and the same connection to that port of node3."""

    def callers() -> list[str]:
        return scene.sh("node3", f"ss -Htn state established sport {port}").split()[3::4]

    wait_for(callers)
    before = callers()
    scene.tour(name)
    assert callers() == before


def big_file(scene: Scene, megabytes: int) -> str:
    data = random.randbytes(megabytes * 10**6)
    (scene.place / "big").write_bytes(data)
    return hashlib.sha256(data).hexdigest()


def ssh(scene: Scene) -> list[str]:
    """Start an sshd on node3; return the words that log in there."""
    key = scene.place / "key"
    scene.sh("node3", f"mkdir -pm755 /run/sshd; ssh-keygen -q -t ed25519 -N '' -f {key}")
    settings = [f"-oAuthorizedKeysFile={key}.pub", "-oStrictModes=no", "-oPidFile=none"]
    scene.beside("node3", str(SSHD), "-De", "-f/dev/null", "-p2222", f"-h{key}", *settings, ready="listening")
    (known := scene.place / "known").write_text(f"[{SERVER}]:2222 {Path(f'{key}.pub').read_text()}")
    return ["ssh", "-F/dev/null", "-p2222", f"-i{key}", f"-oUserKnownHostsFile={known}", "-oBatchMode=yes"]


def test_postgresql_in_a_transaction_on_homes_loopback(scene: Scene) -> None:
    programs = max(glob.glob("/usr/lib/postgresql/*/bin"))
    user = ["setpriv", "--reuid=nobody", "--regid=nogroup", "--clear-groups"] if os.geteuid() == 0 else []
    script = f"cd /tmp; {programs}/initdb -NU ana db >/dev/null && exec {programs}/postgres -D db -k /tmp"
    scene.beside("node1", *user, "sh", "-c", script, ready="ready to accept")
    psql = [f"{programs}/psql", "-XAt", "-hlocalhost", "-Uana", "postgres"]
    job = scene.job("psql", "--home-port", "5432", *psql, ready=None)
    say(job, "create table hops (n int); begin;")
    converse(scene, "psql", job, "insert into hops values ({}); select 'rows', count(*) from hops;", "rows|{}")
    total = (*psql, "-c", "select sum(n) from hops")
    assert scene.cluster.on("node1", *total).stdout == "\n"
    say(job, "commit;")
    ended_well(job)
    assert scene.cluster.on("node1", *total).stdout == "15\n"


def test_redis(scene: Scene) -> None:
    scene.beside("node3", "redis-server", "--protected-mode", "no", "--save", "", ready="Ready to accept")
    job = scene.job("redis", "redis-cli", "-h", SERVER, "-r", "-1", "-i", "0.01", "incr", "n", ready="1")
    tour_connected(scene, "redis", 6379)
    last = int(scene.sh("node3", "redis-cli get n")) + 10
    assert [int(hear(job, "")) for _ in range(2, last)] == list(range(2, last))


@pytest.mark.parametrize("way", ["/files/big | sha256sum", "/digest -T big"], ids=["download", "upload"])
def test_curl_with_200_megabytes(scene: Scene, way: str) -> None:
    digest = big_file(scene, 200)
    scene.beside("node3", sys.executable, "-c", WEB)
    job = scene.job("curl", "sh", "-c", f"curl -sS --noproxy '*' --limit-rate 8M {SERVER}:7000{way}", ready=None)
    tour_connected(scene, "curl", 7000)
    assert ended_well(job).split()[0] == digest


@pytest.mark.parametrize("language", ["python", "go"])
def test_an_http_server_whose_caller_keeps_its_connection(scene: Scene, language: str) -> None:
    (scene.place / "page").write_text("page")
    if language == "go":
        (scene.place / "server.go").write_text(GO)
        subprocess.run(["go", "build", "server.go"], cwd=scene.place, check=True)
    command = ["./server"] if language == "go" else [sys.executable, "-um", "http.server", "-p", "HTTP/1.1", "80"]
    scene.job(language, "--port", "8080:80", *command, ready="")
    converse(scene, language, scene.beside("node3", sys.executable, "-c", KEEPS_ITS_CONNECTION, HOME), "{}", "page {}")


def test_a_websocket(scene: Scene) -> None:
    scene.beside("node3", sys.executable, "-c", WEB)
    job = scene.job("socket", sys.executable, "-c", WEBSOCKET, f"ws://{SERVER}:7000/echo")
    converse(scene, "socket", job, "{}", "heard {}")
    ended_well(job)


def test_ssh_with_a_shell(scene: Scene) -> None:
    job = scene.job("ssh", *ssh(scene), "-tt", SERVER, "sh", ready=None)
    converse(scene, "ssh", job, "n=$((n + 1)); echo $(hostname) $n", "node3 {}")
    say(job, "exit")
    ended_well(job)


def test_rsync_over_ssh(scene: Scene) -> None:
    digest = big_file(scene, 100)
    job = scene.job("rsync", "rsync", "--bwlimit=4M", "-e", " ".join(ssh(scene)), "big", f"{SERVER}:/tmp/", ready=None)
    tour_connected(scene, "rsync", 2222)
    ended_well(job)
    assert scene.sh("node3", "sha256sum /tmp/big; rm /tmp/big").split()[0] == digest


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can cut a link")
def test_a_link_that_breaks_for_a_minute(scene: Scene) -> None:
    scene.beside("node3", *TRAFFIC, "serve", "7000")
    roles = ("talk", "get", "put")
    jobs = [scene.job(role, "--on", "node2", *TRAFFIC, role, SERVER, "7000", scene.stop) for role in roles]
    with Scene(scene.cluster) as outage:
        outage.sh("node1", f"ip route add blackhole {GUEST}", undo=f"ip route del blackhole {GUEST}")
        time.sleep(60)  # the outage itself
    for job in jobs:
        assert 59 < max(end - start for start, end in scene.figures(job)["stalls"]) < 75


def test_ports_open_again_after_passt_or_the_relay_at_home_died(scene: Scene) -> None:
    scene.job("web", "--on", "node2", "--port", "8080:80", *TRAFFIC, "serve", "80")
    for pattern in ("bin/pass[t]", "homenet[.]relay"):
        scene.sh("node1", f"kill -9 {scene.sh('node1', f'pgrep -of {pattern}')}")
        wait_for(lambda: scene.who("node3", HOME, 8080) == SERVER)


@pytest.mark.parametrize("option", ["--files=home", "--files=ship"])
def test_other_ways_to_move(scene: Scene, option: str) -> None:
    scene.beside("node3", *TRAFFIC, "serve", "7000")
    job = scene.job("ways", option, *TRAFFIC, "talk", SERVER, "7000", scene.stop)
    scene.tour("ways")
    scene.figures(job)


def test_after_a_takeover_the_job_has_the_network_of_its_new_home(scene: Scene) -> None:
    cluster = scene.cluster
    scene.beside("node3", *TRAFFIC, "serve", "7000")
    script = f"while sleep 0.3; do {' '.join(TRAFFIC)} who {SERVER} 7000 >> {scene.place}/seen; done"
    assert scene.run("-d", "--name", "heir", "--net", "home", "--on", "node2", "sh", "-c", script).returncode == 0
    scene.callback(cluster.omview, "node2", "kill", "heir")
    scene.callback(cluster.restart, "node1")
    cluster.on("node1", "kill", "-9", *cluster.engine("node1"), scene.sh("node1", "pgrep -x omview-net").strip())
    wait_for(lambda: cluster.omview("node2", "resolve", "heir", "takeover", "--yes").returncode == 0)
    wait_for(lambda: GUEST in scene.sh("node2", f"cat {scene.place}/seen"))
