"""Which files of a shared /tmp go along with a job.  The /tmp is one below the test's own directory."""

import os
import time

import pytest

from omcore.capture.temp_files import home_search
from omcore.capture.temp_files.home_search import TempFile, Wanted
from omcore.host.linux import procfs

BEFORE, AFTER = 0, time.time_ns() + 10**16  # starts of a job for which all files are new, or older than it


@pytest.fixture
def moving(tmp_path, children, monkeypatch):
    """Makes these files, and returns the paths that a job takes along."""
    monkeypatch.setattr(home_search, "tmpdirs_of", lambda pids: set())

    def survey(names, since, used=(), named=(), wanted=None):
        for name in names:
            (tmp_path / name[1:]).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / name[1:]).touch()
        monkeypatch.setattr(home_search, "used_by", lambda pids: set(used))
        monkeypatch.setattr(home_search, "named_by", lambda pids: set(named))
        wanted = wanted or Wanted(["/tmp"], since)
        wanted.look([children.holding().pid], str(tmp_path))
        return [entry.path for entry in home_search.survey([], wanted, str(tmp_path))]

    return survey


def test_new_files_move_but_the_keys_of_a_login_only_if_the_job_uses_them(moving):
    names = ["/tmp/krb5cc_1", "/tmp/krb5cc_2", "/tmp/result", "/tmp/ssh-a/agent"]
    assert moving(names, BEFORE, used=["/tmp/krb5cc_2"]) == ["/tmp/krb5cc_2", "/tmp/result"]


def test_a_directory_moves_whole_if_the_job_uses_an_older_file_in_it(moving):
    names = ["/tmp/other/a", "/tmp/work/input", "/tmp/work/unused"]
    assert moving(names, AFTER, used=["/tmp/work/input"]) == ["/tmp/work", "/tmp/work/input", "/tmp/work/unused"]


def test_a_directory_that_other_programs_use_stays_however_new_its_files_are(moving, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(os.path, "isdir", lambda path: True)
        wanted = Wanted(["/tmp"], BEFORE, others=["/tmp/theirs"])
    assert moving(["/tmp/ours", "/tmp/theirs/new"], BEFORE, wanted=wanted) == ["/tmp/ours"]


@pytest.mark.parametrize(("target", "moves"), [("data", ["/tmp/data"]), ("krb5cc_1", []), ("/etc/hosts", [])])
def test_a_named_link_brings_its_target_unless_that_is_a_key_or_elsewhere(moving, tmp_path, target, moves):
    (tmp_path / "tmp").mkdir()
    (tmp_path / "tmp/link").symlink_to(target)
    assert moving(["/tmp/data", "/tmp/krb5cc_1"], AFTER, named=["/tmp/link"]) == [*moves, "/tmp/link"]


@pytest.mark.parametrize(("used", "broken"), [(False, True), (True, False)])
def test_the_lease_on_a_file_that_the_job_uses_is_not_another_programs(tmp_path, used, broken):
    (tmp_path / "file").touch()
    entry, wanted = TempFile("/tmp/file", (tmp_path / "file").stat(), used), Wanted()
    wanted.look([], locks=lambda: f"1: LEASE ACTIVE WRITE 7 {procfs.lock_name(*entry.inode)} 0 EOF".encode())
    assert wanted.is_leased_by_others(entry) == broken


def test_other_users_directories_are_closed_unless_something_in_them_is_open(tmp_path, monkeypatch):
    for name in ("small/a", "large/a", "large/b", "open/a", "partly/open/a"):
        (tmp_path / "tmp" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "tmp" / name).touch()
    assert home_search.closed_to_us(str(tmp_path), "/tmp") == []
    monkeypatch.setattr(os, "geteuid", lambda: os.getuid() + 1)
    monkeypatch.setattr(os, "access", lambda path, mode: path.endswith("/open"))
    assert home_search.closed_to_us(str(tmp_path), "/tmp") == ["/tmp/large", "/tmp/small"]


@pytest.mark.parametrize(("path", "place"), [("/run/a", "/run"), ("/run/media/disk/a", ""), ("/tmpfiles/a", "")])
def test_a_removable_disk_or_a_longer_name_is_no_temporary_directory(path, place):
    assert home_search.place_of(path) == place
