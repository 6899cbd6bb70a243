"""An sshd for the tests of sessions."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support import sshkit
from tests.support.sshkit import Sshd


@pytest.fixture
def there(root: Path) -> Iterator[Sshd]:
    place = root / "ssh"
    place.mkdir(mode=0o700)
    with sshkit.sshd(place) as server:
        yield server
