"""Which files of a shared /tmp go along with a job.  The /tmp is one below the test's own directory."""

import os
import time
from contextlib import closing
from pathlib import Path

import pytest

from omcore.capture.temp_files import home_search, listings
from omcore.capture.temp_files.home_search import TempFile, TempSelection
from omcore.capture.temp_files.listings import Listings
from omcore.host.linux import procfs
from tests.checkpoints.recovery.files.kit import moment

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
        wanted = wanted or TempSelection(["/tmp"], since)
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
        wanted = TempSelection(["/tmp"], BEFORE, others=["/tmp/theirs"])
    assert moving(["/tmp/ours", "/tmp/theirs/new"], BEFORE, wanted=wanted) == ["/tmp/ours"]


CHANGES = {
    "appended to": lambda top: (top / "old/7").write_text("more"),
    "given another mode": lambda top: (top / "old/7").chmod(0o600),
    "replaced": lambda top: (top.parent / "outside").rename(top / "old/7"),
    "written under another name": lambda top: (top.parent / "twin").write_text("more"),
}


@pytest.fixture
def crowded(moving, tmp_path, monkeypatch):
    """Returns a search of a /tmp whose old files have been looked at once, and the names that are looked at again."""
    monkeypatch.setattr(listings, "LEAST_NAMES", 0)
    moving([*(f"/tmp/old/{number}" for number in range(20)), "/outside"], AFTER)
    with closing(Listings()) as known:
        looked = []

        def search(since, **more):
            wanted = TempSelection(["/tmp"], since + 20_000_000)  # which allows for a coarse clock
            wanted.listings = known
            looked.clear()
            return moving([], since, wanted=wanted, **more)

        def lstat(path, real=os.lstat, **where):
            looked.extend([path] if where else ())
            return real(path, **where)

        monkeypatch.setattr(os, "lstat", lstat)
        yield search, looked


@pytest.mark.parametrize("change", CHANGES)
def test_a_second_search_looks_only_at_what_has_changed_and_misses_nothing(crowded, tmp_path, change):
    search, looked = crowded
    if "another name" in change:
        os.link(tmp_path / "tmp/old/7", tmp_path / "twin")
    assert search(began := moment()) == []
    CHANGES[change](tmp_path / "tmp")
    assert (search(began), looked) == (["/tmp/old", "/tmp/old/7"], ["old", "7"])


def test_one_search_serves_jobs_of_other_ages_and_with_other_files(crowded):
    search, _ = crowded
    assert search(began := moment()) == []
    assert len(search(BEFORE)) == 21
    assert search(began, named=["/tmp/old/3"]) == ["/tmp/old", "/tmp/old/3"]


@pytest.mark.io
def test_after_more_changes_than_the_kernel_reports_all_is_looked_at_again(crowded, tmp_path):
    search, _ = crowded
    assert search(began := moment()) == []
    for number in range(int(Path("/proc/sys/fs/inotify/max_queued_events").read_text()) + 1):
        os.utime(f"{tmp_path}/tmp/old/{number % 2}")
    (tmp_path / "tmp/old/7").write_text("more")
    assert "/tmp/old/7" in search(began)


@pytest.mark.parametrize(("target", "moves"), [("data", ["/tmp/data"]), ("krb5cc_1", []), ("/etc/hosts", [])])
def test_a_named_link_brings_its_target_unless_that_is_a_key_or_elsewhere(moving, tmp_path, target, moves):
    (tmp_path / "tmp").mkdir()
    (tmp_path / "tmp/link").symlink_to(target)
    assert moving(["/tmp/data", "/tmp/krb5cc_1"], AFTER, named=["/tmp/link"]) == [*moves, "/tmp/link"]


@pytest.mark.parametrize(("used", "broken"), [(False, True), (True, False)])
def test_the_lease_on_a_file_that_the_job_uses_is_not_another_programs(tmp_path, used, broken):
    (tmp_path / "file").touch()
    entry, wanted = TempFile("/tmp/file", (tmp_path / "file").stat(), used), TempSelection()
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
