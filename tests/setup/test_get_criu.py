"""Getting CRIU: once, whole or not at all, with one sentence for each thing that stands in the way."""

from __future__ import annotations

import errno
import functools
import http.server
import shutil
import subprocess
import threading
from pathlib import Path

import pytest

from omcore.common.paths import find_paths
from omcore.host.private_criu import MINIMUM, NEWEST_TESTED, NoCriu, dotted, prefix_command, prefix_version
from omcore.setup.local import doctor
from omcore.setup.local.criu import fetch, mirror, suite
from omcore.setup.local.criu.fetch import _thin_out, get_criu, main
from omcore.setup.local.criu.mirror import find_mirror
from omcore.setup.local.criu.packed import packed
from omcore.setup.local.criu.suite import KEYRINGS
from tests.support.debian_mirror import ARCHITECTURE, TODAY, gpg, publish
from tests.support.fake_criu import fake_prefix, fake_program

TESTED = dotted(NEWEST_TESTED)


@pytest.fixture
def without_apt(tmp_path, monkeypatch):
    """A machine with neither apt, dpkg nor a CRIU of its own, which names no mirror."""
    fake_program(tmp_path / "bin", "true", "")
    for name in ("gpg", "gpgconf"):  # for the mirror's side
        (tmp_path / "bin" / name).symlink_to(shutil.which(name) or "none")
    monkeypatch.setenv("PATH", f"{tmp_path}/bin")
    monkeypatch.delenv("OMVIEW_DEBIAN_MIRROR", raising=False)
    monkeypatch.delenv("OMVIEW_CRIU", raising=False)
    monkeypatch.setattr(mirror, "APT_HELPER", tmp_path / "none")
    monkeypatch.setattr(mirror, "MIRROR_NAMED_IN", ())
    monkeypatch.setattr(mirror, "find_criu", lambda: None)


@pytest.fixture
def debian(tmp_path, monkeypatch, request):
    """An empty mirror, which that machine was told of."""
    if not shutil.which("gpg-agent"):
        pytest.skip("there is no gpg here: make apt")
    request.getfixturevalue("without_apt")
    (tmp_path / "keyring").write_bytes(gpg("--export"))
    monkeypatch.setattr(suite, "KEYRINGS", (tmp_path / "keyring", KEYRINGS[-1]))
    monkeypatch.setenv("OMVIEW_DEBIAN_MIRROR", f"file:{tmp_path}/debian")
    return tmp_path / "debian"


@pytest.fixture
def trial_passes(monkeypatch):
    monkeypatch.setattr("omcore.setup.local.doctor_trial.why_no_move", lambda _: "")


def refused(tmp_path, words):
    """Get CRIU in vain: the error is one line, the old tree stays, and nothing else does."""
    fake_prefix(tmp_path / "data/criu", "3.17")
    with pytest.raises(NoCriu, match=words) as caught:
        get_criu(tmp_path / "data/criu")
    assert "\n" not in caught.value.text
    assert prefix_version(tmp_path / "data/criu") == (3, 17)
    assert {path.name for path in (tmp_path / "data").iterdir()} == {"criu", ".criu.lock"}
    return caught.value


def test_a_prefix_is_recognised_whatever_the_architecture(tmp_path: Path) -> None:
    assert prefix_command(tmp_path) == ()
    assert prefix_version(tmp_path) == ()
    fake_prefix(tmp_path, "4.2.1")
    libraries = tmp_path / "root/usr/lib/some-linux-gnu"
    assert prefix_command(tmp_path) == (
        str(libraries / "ld-linux-some.so.1"),
        "--library-path",
        str(libraries),
        str(tmp_path / "root/usr/sbin/criu"),
    )
    assert prefix_version(tmp_path) == (4, 2, 1)


def test_what_is_there_is_not_fetched_again(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    fake_prefix(tmp_path / "criu", "4.3")
    monkeypatch.setattr(fetch, "find_mirror", lambda: pytest.fail("nothing was to be looked for"))
    assert get_criu(tmp_path / "criu") == tmp_path / "criu"


@pytest.mark.parametrize(
    ("system", "package"),
    [
        ({"ID": "fedora", "VERSION_ID": "43"}, "dnf install criu"),
        ({"ID": "arch"}, "pacman -S criu"),
        ({"ID": "manjaro", "ID_LIKE": "arch"}, "pacman -S criu"),
        ({"ID": "opensuse-tumbleweed", "ID_LIKE": "opensuse suse"}, "zypper install criu"),
        ({"ID": "fedora", "VERSION_ID": "39"}, ""),
        ({"ID": "rocky", "ID_LIKE": "rhel centos fedora", "VERSION_ID": "9.4"}, ""),
        ({"ID": "opensuse-leap", "ID_LIKE": "suse opensuse", "VERSION_ID": "15.6"}, ""),
    ],
)
def test_without_a_mirror_the_next_step_fits_the_system(without_apt, tmp_path, monkeypatch, system, package):
    monkeypatch.setattr("platform.freedesktop_os_release", lambda: system)
    monkeypatch.setattr(doctor, "find_criu", lambda **_: None)
    (line,) = doctor.criu_lines()
    for hint in (refused(tmp_path, "this machine names none").hint, line.fix):
        assert "OMVIEW_DEBIAN_MIRROR=http://HOST/debian omview doctor --fix" in hint
        assert hint.partition("; or as root: ")[2] == package


def test_without_apt_and_dpkg_it_comes_with_all_it_needs_and_its_licences(debian, tmp_path):
    publish(debian, "forky", TESTED)
    root = get_criu(tmp_path / "criu") / "root"
    assert prefix_version(tmp_path / "criu") == NEWEST_TESTED
    assert (root / "usr/lib/libx.so").exists()
    assert (root / "usr/share/common-licenses/GPL-2").exists()
    assert not (root / "etc").exists()
    assert f"criu 1:{TESTED}-3" in (root / fetch.SOURCES).read_text()


@pytest.mark.io
@pytest.mark.parametrize("helper", [Path("/none"), mirror.APT_HELPER], ids=["python", "apt"])
def test_it_comes_over_http_and_a_dead_mirror_is_one_sentence(debian, tmp_path, monkeypatch, helper):
    monkeypatch.setattr(mirror, "APT_HELPER", helper)
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    publish(debian, "sid", TESTED)
    files = functools.partial(http.server.SimpleHTTPRequestHandler, directory=debian)
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), files) as server:
        threading.Thread(target=server.serve_forever).start()
        monkeypatch.setenv("OMVIEW_DEBIAN_MIRROR", f"http://127.0.0.1:{server.server_port}/")
        try:
            assert prefix_version(get_criu(tmp_path / "criu")) == NEWEST_TESTED
        finally:
            server.shutdown()
    assert "is there a network" in refused(tmp_path, "InRelease could not be fetched: .*(refused|connect)").hint


@pytest.mark.parametrize(
    "file", ["pool/forky/criu.deb", "pool/forky/libx.deb", f"dists/forky/main/binary-{ARCHITECTURE}/Packages.xz"]
)
def test_a_changed_file_is_refused(debian, tmp_path, file):
    publish(debian, "forky", TESTED)
    (debian / file).write_bytes(b"?" + (debian / file).read_bytes()[1:])
    refused(tmp_path, f"{file} is not the file that Debian signed")


@pytest.mark.parametrize("fault", ["unsigned", "changed", "another key", "another suite"])
def test_a_list_that_debian_did_not_sign_is_refused(debian, tmp_path, fault):
    publish(debian, "forky", TESTED, key="stranger" if fault == "another key" else "archive")
    release = debian / "dists/forky/InRelease"
    if fault == "another suite":
        publish(debian, "sid", TESTED)
        shutil.copy(debian / "dists/sid/InRelease", release)
    elif fault == "unsigned":
        release.write_text(release.read_text().split("\n\n")[1].partition("-----")[0])
    elif fault == "changed":
        release.write_text(release.read_text().replace("30 Oct", "31 Oct"))
    assert "debian-archive-keyring" in refused(tmp_path, "is not signed by Debian").hint


def test_an_expired_list_is_named_and_one_from_before_the_tested_criu_is_refused(debian, tmp_path):
    publish(debian, "forky", TESTED, head=f"{TODAY}Valid-Until: Fri, 30 Oct 2026 09:00:00 UTC\n")
    said = []
    get_criu(tmp_path / "criu", said.append)
    assert "note: the mirror's list is of 2026-10-30, so it may lack later security fixes" in said
    publish(debian, "forky", TESTED, head="Date: Mon, 05 Jan 2026 08:00:00 UTC\n")
    refused(tmp_path, "out of date: 2026-01-05")


def test_a_directory_that_is_no_mirror_is_named(debian, tmp_path):
    assert "OMVIEW_DEBIAN_MIRROR" in refused(tmp_path, "dists/forky/InRelease could not be fetched").hint


def test_a_full_disk_is_one_sentence(debian, tmp_path, monkeypatch):
    def full(*_):
        raise OSError(errno.ENOSPC, "No space left on device")

    publish(debian, "forky", TESTED)
    monkeypatch.setattr("tarfile.TarFile.makefile", full)
    assert "make room" in refused(tmp_path, "No space left").hint


def test_the_criu_of_the_offline_wheel_needs_no_mirror(without_apt, tmp_path, monkeypatch):
    fake_prefix(tmp_path / "built", TESTED)
    monkeypatch.setattr(fetch, "BUNDLED", tmp_path / "criu.tar.gz")
    fetch.BUNDLED.write_bytes(packed(tmp_path / "built"))
    assert fetch.way_to_criu() == "omview doctor --fix"
    assert prefix_version(get_criu(tmp_path / "criu")) == NEWEST_TESTED


def test_licences_stay_and_other_documents_go(tmp_path: Path) -> None:
    for name in ("doc/criu/copyright", "doc/criu/changelog.gz", "man/man8/criu.8.gz"):
        path = tmp_path / "usr/share" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(name)
    _thin_out(tmp_path)
    assert [path.name for path in (tmp_path / "usr/share/doc").rglob("*") if path.is_file()] == ["copyright"]
    assert {path.name for path in (tmp_path / "usr/share").iterdir()} <= {"doc", "common-licenses"}


def test_another_distribution_finds_a_mirror_or_is_told_how(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    fake_program(tmp_path / "bin", "apt-get", "echo \"'http://mirror/ubuntu/dists/noble/InRelease' x 0\"")
    monkeypatch.setenv("PATH", f"{tmp_path}/bin:/usr/bin:/bin")
    monkeypatch.setattr(mirror, "MIRROR_NAMED_IN", (tmp_path / "none", tmp_path / "tool"))
    monkeypatch.setattr("platform.freedesktop_os_release", lambda: {"ID": "ubuntu"})
    with pytest.raises(NoCriu, match="names none") as caught:
        find_mirror()
    assert "OMVIEW_DEBIAN_MIRROR" in caught.value.hint
    for line in ("BaseURI: https://main/debian/", 'DEF_MIRROR="https://main/debian"'):
        (tmp_path / "tool").write_text(f"BaseURI: https://security/\n{line}\n")
        assert find_mirror() == "https://main/debian"
    monkeypatch.setenv("OMVIEW_DEBIAN_MIRROR", "http://mirror/debian")
    assert find_mirror() == "http://mirror/debian"
    monkeypatch.setenv("OMVIEW_DEBIAN_MIRROR", "[trusted=yes] http://mirror/debian")
    with pytest.raises(NoCriu, match="is not a URL"):
        find_mirror()


def test_the_mirror_is_known_before_any_list_was_fetched(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(mirror, "_codename", lambda: "bookworm")
    plan = "case $* in *print-uris*) echo \"'http://mirror/debian/dists/bookworm/InRelease' x 0\";; esac"
    fake_program(tmp_path / "bin", "apt-get", plan)
    monkeypatch.setenv("PATH", f"{tmp_path}/bin:/usr/bin:/bin")
    assert find_mirror() == "http://mirror/debian/"


def test_a_cloud_image_names_its_mirror_in_a_list(tmp_path, monkeypatch):
    (tmp_path / "debian.list").write_text("# near\nhttps://mirror/debian\tpriority:1\nhttps://far/debian\n")
    fake_program(tmp_path / "bin", "apt-get", f"echo mirror+file:{tmp_path}/debian.list/ Debian Debian")
    monkeypatch.setenv("PATH", f"{tmp_path}/bin:/usr/bin:/bin")
    assert find_mirror() == "https://mirror/debian"


@pytest.mark.criu
def test_make_criu_finds_it_done(capsys: pytest.CaptureFixture[str]) -> None:
    """`make criu` got it before; the real thing runs by its own loader."""
    if prefix_version(find_paths().criu) < MINIMUM:
        pytest.skip("this user has no CRIU of his own: make criu")
    assert main() == 0
    assert capsys.readouterr().out.startswith("CRIU 4.")


@pytest.mark.parametrize(
    ("forky", "sid", "taken"),
    [
        ("", TESTED, TESTED),
        ("4.1", TESTED, TESTED),
        ("99.0", TESTED, TESTED),
        (TESTED, "99.0", TESTED),
        ("98.0", "99.0", "98.0"),
    ],
)
def test_the_tested_version_is_preferred_and_another_comes_with_a_warning(
    debian, trial_passes, tmp_path, forky, sid, taken
):
    publish(debian, "forky", forky)
    publish(debian, "sid", sid)
    said = []
    assert dotted(prefix_version(get_criu(tmp_path / "criu", said.append))) == taken
    assert said[-1].startswith(f"warning: CRIU {taken} is newer") == (taken != TESTED)


@pytest.mark.criu
def test_a_newer_criu_that_cannot_save_a_program_is_not_installed(debian, tmp_path):
    publish(debian, "forky", "99.0")
    refused(tmp_path, "CRIU 99.0 was not installed, as it could not save and restore a program")


@pytest.mark.criu
@pytest.mark.long
def test_a_newer_criu_that_works_is_tried_and_installed(debian, tmp_path, monkeypatch):
    if prefix_version(real := find_paths().criu) < MINIMUM:
        pytest.skip("it takes `make criu`")
    monkeypatch.setattr("omcore.host.private_criu.NEWEST_TESTED", (4, 1))
    publish(debian, "forky", dotted(prefix_version(real)), criu=real / "root")
    said = []
    assert prefix_version(get_criu(tmp_path / "criu", said.append)) == prefix_version(real)
    assert any("trying it on a program first" in line for line in said)
    assert said[-1].endswith("it saved and restored one program")


def test_an_update_keeps_the_files_that_pods_have_mounted(debian, trial_passes, tmp_path):
    publish(debian, "forky", "4.3")
    fake_prefix(prefix := tmp_path / "criu", "4.2.1")
    with pytest.raises(NoCriu, match="has no CRIU 4.4"):
        get_criu(prefix, least=(4, 4))
    assert prefix_version(prefix) == (4, 2, 1)
    mounted = prefix.stat().st_ino
    get_criu(prefix, least=(4, 2, 2))
    assert (prefix_version(prefix), prefix_version(tmp_path / "criu-4.2.1")) == ((4, 3), (4, 2, 1))
    assert (tmp_path / "criu-4.2.1").stat().st_ino == mounted


@pytest.mark.skipif(not shutil.which("gpg"), reason="there is no gpg here")
def test_the_keys_that_omview_brings_are_those_of_debian_12_and_13(tmp_path):
    command = ["gpg", "--homedir", tmp_path, "--no-autostart", "--with-colons", "--show-keys", KEYRINGS[-1]]
    lines = subprocess.check_output(command, text=True).splitlines()
    keys = ["\n".join(lines[at:]) for at, line in enumerate(lines) if line.startswith("pub:")]
    assert [key.partition("\nfpr:")[2].lstrip(":")[:40] for key in keys] == [
        "B8B80B5B623EAB6AD8775C45B7C5D7D6350947F8",
        "04B54C3CDCA79751B16BC6B5225629DF75B188BD",
    ]
