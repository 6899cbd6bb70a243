"""An ACL that loses its names gives nobody more than before."""

import struct

from hypothesis import given
from hypothesis import strategies as st

from omcore.shim.trapped.access_lists import without_names

OWNER, USER, GROUP, NAMED_GROUP, MASK, OTHERS = 1, 2, 4, 8, 16, 32
OWNING = 0
RIGHTS = st.integers(0, 7)
NAMED = st.dictionaries(st.integers(1, 3), RIGHTS)


def may(entries, user, groups, right):
    """The kernel's rule, for somebody who does not own the file."""
    mask = next(rights for tag, rights, _ in entries if tag == MASK)
    own = [rights for tag, rights, who in entries if (tag, who) == (USER, user)]
    of_groups = [rights for tag, rights, who in entries if tag in (GROUP, NAMED_GROUP) and who in groups]
    if own or of_groups:
        return any(rights & mask & right for rights in own or of_groups)
    return bool(next(rights for tag, rights, _ in entries if tag == OTHERS) & right)


@given(NAMED, NAMED, st.tuples(RIGHTS, RIGHTS, RIGHTS), st.integers(1, 4), st.sets(st.integers(0, 4)))
def test_nobody_gains_a_right(users, named_groups, rights, user, groups):
    group, mask, others = rights
    entries = [
        (OWNER, 6, 0),
        *((USER, its, who) for who, its in users.items()),
        (GROUP, group, OWNING),
        *((NAMED_GROUP, its, who) for who, its in named_groups.items()),
        (MASK, mask, 0),
        (OTHERS, others, 0),
    ]
    acl = struct.pack("<I", 2) + b"".join(struct.pack("<HHI", *entry) for entry in entries)
    left = list(struct.iter_unpack("<HHI", without_names(acl)[4:]))
    assert [tag for tag, _, _ in left] == [OWNER, GROUP, MASK, OTHERS]
    for right in (1, 2, 4):
        assert may(left, user, groups, right) <= may(entries, user, groups, right)
