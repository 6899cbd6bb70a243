"""How the shim starts a job's first process, and what it says if that fails."""

import errno
import os

import pytest

from omcore.shim import exec
from tests.shim.kit import exit_code
from tests.shim.pod_kit import hardening, run_spec

pytestmark = pytest.mark.usefixtures("space")


def start(run, relay):
    run = exec.prepared(run)
    return exec.Starter(run, hardening()).start(run, relay)


def test_a_job_gets_its_directory_and_streams(relay, tmp_path):
    pid, *problem = start(run_spec("pwd", cwd=str(tmp_path)), relay)
    assert problem == [0, "", ""]
    assert exit_code(pid) == 0
    assert os.read(relay.streams["out"].fd, 4096).decode() == f"{tmp_path.resolve()}\n"


@pytest.mark.parametrize(
    ("more", "problem"),
    [
        ({"cwd": "/no/where"}, (errno.ENOENT, "cwd", "/no/where")),
        ({"programs": ["no-such-program"]}, (errno.ENOENT, "exec", "no-such-program")),
        ({"programs": ["/dev/null"]}, (errno.EACCES, "exec", "/dev/null")),
    ],
)
def test_a_failed_start_names_its_step_and_leaves_no_process(space, relay, more, problem):
    assert start(run_spec("true", **more), relay) == (0, *problem)
    assert space.pids() == []


def test_a_missing_criu_is_an_error_and_not_a_process(image_dir):
    with pytest.raises(FileNotFoundError):
        exec.start_criu(["/no/criu"], image_dir, None)
