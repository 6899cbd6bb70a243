"""Getting CRIU: once, whole or not at all, with one sentence for each thing that stands in the way."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest

from omcore.common.paths import find_paths
from omcore.host.get_criu import (
    KEYRINGS,
    MINIMUM,
    NEWEST_TESTED,
    NoCriu,
    _thin_out,
    dotted,
    find_mirror,
    get_criu,
    main,
    prefix_command,
    prefix_version,
)
from tests.support.fake_criu import fake_prefix, fake_program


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
    monkeypatch.setattr("shutil.which", lambda *_a, **_k: pytest.fail("nothing was to be looked for"))
    assert get_criu(tmp_path / "criu") == tmp_path / "criu"


@pytest.mark.parametrize(
    ("system", "hint"),
    [
        ({"ID": "fedora"}, "as root: dnf install apt dpkg debootstrap; then: omview doctor --fix"),
        ({"ID": "rocky", "ID_LIKE": "rhel centos fedora"}, "dnf install epel-release && dnf install apt"),
        ({"ID": "rhel", "ID_LIKE": "fedora"}, "with EPEL enabled"),
        ({"ID": "gentoo"}, "OMVIEW_CRIU"),
    ],
)
def test_without_apt_the_next_step_fits_the_system(tmp_path, monkeypatch, system, hint):
    monkeypatch.setattr("shutil.which", lambda *_a, **_k: None)
    monkeypatch.setattr("platform.freedesktop_os_release", lambda: system)
    with pytest.raises(NoCriu, match="no apt-get here") as caught:
        get_criu(tmp_path / "criu")
    assert hint in caught.value.hint


@pytest.mark.parametrize(
    ("complaint", "hint"),
    [
        ("E: Failed to fetch http://mirror/x  Could not resolve 'mirror'", "is there a network"),
        ("E: The repository is not signed.", "debian-archive-keyring"),
        ("E: Unable to locate package criu", "OMVIEW_CRIU"),
        ("E: You don't have enough free space in /x", "make room"),
    ],
)
def test_what_apt_complains_of_becomes_one_sentence_and_the_old_tree_stays(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, complaint: str, hint: str
) -> None:
    monkeypatch.setattr("omcore.host.get_criu.find_mirror", lambda: "http://mirror/debian")
    fake_program(tmp_path / "bin", "apt-get", f'echo "{complaint}" >&2; exit 100')
    monkeypatch.setenv("PATH", f"{tmp_path}/bin:/usr/bin:/bin")
    fake_prefix(tmp_path / "data/criu", "3.17")
    with pytest.raises(NoCriu) as caught:
        get_criu(tmp_path / "data/criu")
    assert hint in caught.value.hint
    assert "\n" not in caught.value.text
    assert prefix_version(tmp_path / "data/criu") == (3, 17)
    assert {path.name for path in (tmp_path / "data").iterdir()} == {"criu", ".criu.lock"}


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
    monkeypatch.setattr("omcore.host.get_criu.MIRROR_NAMED_IN", (tmp_path / "none", tmp_path / "tool"))
    monkeypatch.setattr("platform.freedesktop_os_release", lambda: {"ID": "ubuntu"})
    with pytest.raises(NoCriu, match="not configured with a Debian mirror") as caught:
        find_mirror()
    assert caught.value.hint.startswith("as root: apt-get install python-apt-common")
    for line in ("BaseURI: https://main/debian/", 'DEF_MIRROR="https://main/debian"'):
        (tmp_path / "tool").write_text(f"BaseURI: https://security/\n{line}\n")
        assert find_mirror() == "https://main/debian"
    monkeypatch.setenv("OMVIEW_DEBIAN_MIRROR", "http://mirror/debian")
    assert find_mirror() == "http://mirror/debian"
    monkeypatch.setenv("OMVIEW_DEBIAN_MIRROR", "[trusted=yes] http://mirror/debian")
    with pytest.raises(NoCriu, match="is not a URL"):
        find_mirror()


def test_the_mirror_is_known_before_any_list_was_fetched(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("omcore.host.get_criu._codename", lambda: "bookworm")
    plan = "case $* in *print-uris*) echo \"'http://mirror/debian/dists/bookworm/InRelease' x 0\";; esac"
    fake_program(tmp_path / "bin", "apt-get", plan)
    monkeypatch.setenv("PATH", f"{tmp_path}/bin:/usr/bin:/bin")
    assert find_mirror() == "http://mirror/debian/"


@pytest.mark.criu
def test_make_criu_finds_it_done(capsys: pytest.CaptureFixture[str]) -> None:
    """`make criu` got it before; the real thing runs by its own loader."""
    if prefix_version(find_paths().criu) < MINIMUM:
        pytest.skip("this user has no CRIU of his own: make criu")
    assert main() == 0
    assert capsys.readouterr().out.startswith("CRIU 4.")


def test_a_suite_without_criu_leads_to_the_next(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("omcore.host.get_criu.find_mirror", lambda: "http://mirror/debian")
    fake_program(tmp_path / "bin", "apt-get", 'case $* in *criu) echo "E: Unable to locate package" >&2; exit 1;; esac')
    monkeypatch.setenv("PATH", f"{tmp_path}/bin:/usr/bin:/bin")
    said: list[str] = []
    with pytest.raises(NoCriu, match="has no CRIU 4.2"):
        get_criu(tmp_path / "criu", said.append)
    assert "sid" in said[-1]


def offer(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, version: str) -> None:
    """From now on apt finds one package, which holds this CRIU."""
    fake_prefix(tmp_path / "offered", version)
    monkeypatch.setattr("omcore.host.get_criu.find_mirror", lambda: "http://mirror/debian")
    download = 'for word; do case $word in Dir::Cache=*) touch "${word#*=}/archives/criu.deb";; esac; done'
    fake_program(tmp_path / "bin", "apt-get", download)
    fake_program(tmp_path / "bin", "dpkg-deb", f'cp -a {tmp_path}/offered/root/. "$3"')
    monkeypatch.setenv("PATH", f"{tmp_path}/bin:/usr/bin:/bin")


@pytest.mark.parametrize(("version", "warned"), [(dotted(NEWEST_TESTED), False), ("99.0", True)])
def test_an_untested_criu_comes_with_a_warning(tmp_path, monkeypatch, version, warned):
    offer(tmp_path, monkeypatch, version)
    said: list[str] = []
    get_criu(tmp_path / "criu", said.append)
    assert said[-1].startswith(f"warning: CRIU {version} is newer") == warned


def test_an_update_keeps_the_files_that_pods_have_mounted(tmp_path, monkeypatch):
    offer(tmp_path, monkeypatch, "4.3")
    fake_prefix(prefix := tmp_path / "criu", "4.2.1")
    with pytest.raises(NoCriu, match="has no CRIU 4.4"):
        get_criu(prefix, least=(4, 4))
    assert prefix_version(prefix) == (4, 2, 1)
    mounted = prefix.stat().st_ino
    get_criu(prefix, least=(4, 2, 2))
    assert (prefix_version(prefix), prefix_version(tmp_path / "criu-4.2.1")) == ((4, 3), (4, 2, 1))
    assert (tmp_path / "criu-4.2.1").stat().st_ino == mounted


@pytest.mark.skipif(not shutil.which("apt-get"), reason="there is no apt here")
def test_an_unsigned_mirror_is_refused_also_where_apt_allows_one(tmp_path, monkeypatch):
    suite = tmp_path / "debian/dists/forky"
    suite.mkdir(parents=True)
    (suite / "Release").write_text("Suite: forky\n")
    (tmp_path / "apt.conf").write_text('Acquire::AllowInsecureRepositories "true";\n')
    monkeypatch.setenv("APT_CONFIG", str(tmp_path / "apt.conf"))
    monkeypatch.setenv("OMVIEW_DEBIAN_MIRROR", f"file:{tmp_path}/debian")
    with pytest.raises(NoCriu, match="is not signed"):
        get_criu(tmp_path / "criu")


@pytest.mark.skipif(not shutil.which("gpg"), reason="there is no gpg here")
def test_the_keys_that_omview_brings_are_those_of_debian_12_and_13(tmp_path):
    command = ["gpg", "--homedir", tmp_path, "--no-autostart", "--with-colons", "--show-keys", KEYRINGS[-1]]
    lines = subprocess.check_output(command, text=True).splitlines()
    keys = ["\n".join(lines[at:]) for at, line in enumerate(lines) if line.startswith("pub:")]
    assert [key.partition("\nfpr:")[2].lstrip(":")[:40] for key in keys] == [
        "B8B80B5B623EAB6AD8775C45B7C5D7D6350947F8",
        "04B54C3CDCA79751B16BC6B5225629DF75B188BD",
    ]
