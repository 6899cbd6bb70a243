"""Wheels of what runs here are such as pip takes, and name what they hold."""

from __future__ import annotations

import base64
import hashlib
import io
import re
import zipfile
from pathlib import Path

import pytest

import omcore
from omcore.errors import OmError
from omcore.setup.remote import install, installer
from omcore.setup.remote.wheels import (
    Wheel,
    WheelPlatform,
    dependencies,
    downloaded,
    glibc_needed,
    imprint,
    own_dependencies,
    own_wheel,
    platforms,
)

ROOT = Path(omcore.__file__).parent.parent
GLIBC = WheelPlatform("3.15", "cpython", "x86_64", "glibc", "2.31")


def members(wheel: Wheel) -> dict[str, bytes]:
    with zipfile.ZipFile(io.BytesIO(wheel.data)) as content:
        return {name: content.read(name) for name in content.namelist()}


def test_omviews_own_holds_all_its_files_and_is_the_same_each_time() -> None:
    wheel = own_wheel()
    assert wheel == own_wheel()
    found = members(wheel)
    for path in (
        "omcore/engine/node/node.py",
        "omview/styles/omview.tcss",
        "omcore/py.typed",
        "omcore/setup/remote/installer.py",
    ):
        assert found[path] == (ROOT / path).read_bytes()
    assert not [name for name in found if "__pycache__" in name or name.startswith("tests")]
    record = next(data for name, data in found.items() if name.endswith(".dist-info/RECORD")).decode()
    for line in record.splitlines()[:-1]:
        name, digest, size = line.rsplit(",", 2)
        right = base64.urlsafe_b64encode(hashlib.sha256(found[name]).digest()).decode().rstrip("=")
        assert (digest, size) == (f"sha256={right}", str(len(found[name])))
    assert b"omview = omview.__main__:main" in next(data for name, data in found.items() if "entry_points" in name)
    assert installer.IMPRINT.fullmatch(imprint())


def test_dependencies_are_all_that_is_needed_and_nothing_of_the_tools() -> None:
    names = {dist.name.lower().replace("_", "-") for dist in dependencies()}
    assert {"textual", "pyzmq", "msgspec", "click", "rich", "mdurl", "linkify-it-py"} <= names
    assert not names & {"pytest", "ruff", "textual-serve", "omview"}
    for wheel in own_dependencies():
        assert installer.WHEEL.fullmatch(wheel.name)
        assert re.fullmatch(r"[^-]+-[^-]+-[^-]+-[^-]+-[^-]+\.whl", wheel.name)


def test_the_oldest_c_library_is_read_from_their_names() -> None:
    both = Wheel("a-1-cp311-cp311-manylinux_2_17_x86_64.manylinux_2_28_x86_64.whl", b"")
    assert glibc_needed([both, Wheel("b-1-py3-none-any.whl", b"")]) == 17
    assert glibc_needed([both, Wheel("c-1-cp311-abi3-manylinux_2_34_x86_64.whl", b"")]) == 34
    assert platforms(GLIBC)[0] == "manylinux_2_31_x86_64"
    assert platforms(GLIBC)[-2:] == ["manylinux_2_17_x86_64", "manylinux2014_x86_64"]
    assert platforms(WheelPlatform("3.12", "cpython", "aarch64", "")) == [
        "musllinux_1_2_aarch64",
        "musllinux_1_1_aarch64",
    ]


@pytest.mark.long
@pytest.mark.slow
def test_pip_here_gets_them_for_another_kind_and_says_what_it_lacks(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name, value in (("CONFIG_FILE", "/dev/null"), ("NO_INDEX", "1"), ("FIND_LINKS", str(tmp_path))):
        monkeypatch.setenv(f"PIP_{name}", value)
    own = own_dependencies()
    for wheel in own:
        (tmp_path / wheel.name).write_bytes(wheel.data)
    here = WheelPlatform(*install._here())
    assert {wheel.name for wheel in downloaded(here)} <= {wheel.name for wheel in own}
    with pytest.raises(OmError, match="pip here could not get them either: .*No matching distribution"):
        downloaded(WheelPlatform("3.15", "cpython", "riscv64", "glibc", "2.39"))


@pytest.mark.parametrize("word", ["--index-url", "x y", "3.11;", "\x1b", "9" * 40])
def test_what_a_machine_says_of_itself_is_no_option_of_pip(word: str) -> None:
    for name in ("python", "implementation", "machine", "libc", "libc_version"):
        with pytest.raises(OmError, match="invalid description"):
            install._kind({**{"python": "3.11"}, name: word})


def test_a_wheel_cannot_write_outside_its_place(tmp_path: Path) -> None:
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w") as wheel:
        for name in ("../out", "/abs", "a/../../out", "in/side.py", "x.data/scripts/run", "x.data/purelib/pure.py"):
            wheel.writestr(name, name)
    site = tmp_path / "release/site"
    site.mkdir(parents=True)
    installer.unpack(site.parent, site, "x-1-py3-none-any.whl", buffer.getvalue())
    assert sorted(str(path.relative_to(tmp_path)) for path in tmp_path.rglob("*") if path.is_file()) == [
        "release/site/in/side.py",
        "release/site/pure.py",
    ]
