"""Only a valid key's signature counts.  The keys and signatures are made by gpg, or are Debian's own."""

import random
import shutil
from pathlib import Path

import pytest

from omcore.setup.local.criu.signature import signed_text
from omcore.setup.local.criu.suite import KEYRINGS
from tests.support.debian_mirror import gpg, gpg_in

pytestmark = [pytest.mark.io, pytest.mark.skipif(not shutil.which("gpg-agent"), reason="there is no gpg: make apt")]
MADE, SIGNED, REVOKED, LATER = (f"2020{month:02}01T000000!" for month in (1, 2, 3, 4))


class Key:
    """A key of January 2020 that signs with a subkey, as Debian's do."""

    def __init__(self, home, lasts="never", subkey_lasts="never"):
        self._home = str(home)
        self._gpg(MADE, "--quick-generate-key", "archive", "ed25519", "cert", lasts)
        listed = self._gpg(MADE, "--with-colons", "--list-keys").decode()
        self._fingerprint = listed.partition("\nfpr:")[2].lstrip(":")[:40]
        self._gpg(MADE, "--quick-add-key", self._fingerprint, "ed25519", "sign", subkey_lasts)

    def _gpg(self, time, *words, given=b""):
        return gpg_in(self._home, "--faked-system-time", time, "--passphrase", "", *words, given=given)

    def sign(self, time=SIGNED):
        return self._gpg(time, "--clearsign", given=b"the list\n")

    def keyring(self):
        return self._gpg(LATER, "--export")

    def revoke(self, reason, subkey=False):
        dialogue = f"{'key 1' if subkey else ''}\nrevkey\ny\n{reason}\n\ny\nsave\n".lstrip()
        self._gpg(REVOKED, "--command-fd", "0", "--edit-key", self._fingerprint, given=dialogue.encode())

    def let_subkey_last(self, lasts):
        self._gpg(SIGNED, "--quick-set-expire", self._fingerprint, lasts, "*")


@pytest.mark.parametrize(("lasts", "text"), [("70y", "the list"), ("1y", None)])
def test_a_key_that_has_expired_is_refused_even_for_a_signature_dated_earlier(tmp_path, lasts, text):
    key = Key(tmp_path, lasts)
    assert signed_text(key.sign(), [key.keyring()]) == text


def test_a_signature_of_a_subkey_that_had_expired_is_refused(tmp_path):
    key = Key(tmp_path)
    message = key.sign(LATER)
    assert signed_text(message, [key.keyring()]) == "the list"
    key.let_subkey_last("1d")
    assert signed_text(message, [key.keyring()]) is None


@pytest.mark.parametrize(
    ("reason", "subkey"), [(1, False), (2, False), (1, True)], ids=["compromised", "superseded", "compromised subkey"]
)
def test_a_revoked_key_is_refused_even_if_another_keyring_does_not_know(tmp_path, reason, subkey):
    key = Key(tmp_path)
    message, before = key.sign(), key.keyring()
    key.revoke(reason, subkey)
    after = key.keyring()
    assert signed_text(message, [before]) == "the list"
    assert [signed_text(message, keyrings) for keyrings in ([after], [before, after], [after, before])] == [None] * 3


def test_a_message_that_is_not_in_clear_text_is_not_unpacked():
    assert signed_text(gpg("--sign", "--armor", given=b"the list\n"), [gpg("--export")]) is None


@pytest.mark.parametrize(("digest", "good"), [("SHA256", True), ("SHA512", True), ("SHA1", False)])
def test_only_what_was_signed_comes_out(digest, good):
    text = "one\n- dashes\n\n-----BEGIN PGP SIGNATURE-----\nlast"
    message = gpg("--clearsign", "--digest-algo", digest, given=f"{text}\n".encode())
    for keyring in (gpg("--export"), gpg("--export", "--armor")):
        assert signed_text(message + b"Appended: text\n", [b"", b"junk", keyring]) == (text if good else None)


def test_no_damage_makes_another_text_pass_or_raises():
    message, keyring, chance = gpg("--clearsign", given=b"one\ntwo\n"), gpg("--export"), random.Random(98)
    for at in range(len(message)):
        changed = message[:at] + bytes([chance.choice(b"Aa0/+=-\n \xff")]) + message[at + 1 :]
        assert {signed_text(changed, [keyring]), signed_text(message[:at], [keyring])} <= {None, "one\ntwo"}


def test_the_real_lists_of_debian_are_accepted_by_the_keys_that_omview_brings_and_altered_ones_are_not():
    lists = (path.read_bytes() for path in Path("/var/lib/apt/lists").glob("*_InRelease"))
    debians = [message for message in lists if b"\nOrigin: Debian\nLabel: Debian\n" in message]
    if not debians:
        pytest.skip("apt has no list of Debian here: apt-get update")
    keyrings = [KEYRINGS[-1].read_bytes()]
    for message in debians:
        assert signed_text(message, keyrings).startswith("Origin: Debian\n")
        assert signed_text(message.replace(b"Packages.xz", b"Packages.gz", 1), keyrings) is None
