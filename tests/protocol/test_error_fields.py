"""Errors travel by their names, so each kind must take the fields that travel with them."""

import pytest

from omcore import errors

KINDS = [one for one in vars(errors).values() if isinstance(one, type) and issubclass(one, errors.OmError)]


@pytest.mark.parametrize("kind", KINDS)
def test_every_kind_takes_all_fields(kind):
    error = kind("text", "hint", code="code", missing="program")
    assert (error.text, error.hint, error.code, error.missing) == ("text", "hint", "code", "program")
