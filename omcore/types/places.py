"""Which parts of a job's file system are its home's, while it runs on another node."""

from __future__ import annotations

from typing import Annotated

import msgspec

MOST_PLACES, MOST_PASSAGES = 1200, 100
LONGEST_PLACE = 1000
PlacePath = Annotated[str, msgspec.Meta(max_length=LONGEST_PLACE)]


def is_within(path: str, *directories: str) -> bool:
    """Return whether a normalised path is one of these directories, or below one."""
    return any(one == "/" or path == one or path.startswith(f"{one}/") for one in directories)


class PlaceTable(msgspec.Struct, frozen=True):
    """The places that are home's, and those that are the node's.  The longest that holds a path decides.

    Without any places, all is home's, as with `--files home`.
    """

    at_home: Annotated[tuple[PlacePath, ...], msgspec.Meta(max_length=MOST_PLACES)] = ()
    on_node: Annotated[tuple[PlacePath, ...], msgspec.Meta(max_length=MOST_PLACES)] = ()
    independent: bool = False  # the job needs its home only once it touches a place there
    mounts: Annotated[str, msgspec.Meta(max_length=64)] = ""  # changes with home's mount table
    passages: Annotated[tuple[PlacePath, ...], msgspec.Meta(max_length=MOST_PASSAGES)] = ()
    """Directories of home's of which the pod has a copy: see `omcore.files.places.passages`."""
    shares: bool = False  # one of the node's places is on a disk that is proven to be home's too
    cached_twice: Annotated[tuple[PlacePath, ...], msgspec.Meta(max_length=MOST_PLACES)] = ()
    """The shared disks of which the node has a cache of its own: see `omcore.shim.trapped.appends`."""
    direct_appends: Annotated[tuple[PlacePath, ...], msgspec.Meta(max_length=MOST_PLACES)] = ()  # the exceptions there

    @property
    def is_whole(self) -> bool:
        """Whether the job has home's whole file system."""
        return not (self.at_home or self.on_node)

    def serves_as(self, other: PlaceTable) -> bool:
        """Return whether the same files are home's in both tables."""
        places = ("/", *self.at_home, *self.on_node, *other.at_home, *other.on_node)
        return all(self.is_at_home(place) == other.is_at_home(place) for place in places)

    def leads_through_home(self, path: str) -> bool:
        """Return whether a lookup of a path without symbolic links needs the view."""
        parts = path.split("/")
        heads = ("/".join(parts[:count]) or "/" for count in range(1, len(parts) + 1))
        return any(self.is_at_home(head) and head not in self.passages for head in heads)

    def appends_through_home(self, path: str) -> bool:
        """Return whether a file of a shared disk is served by home once the job appends to it."""
        return is_within(path, *self.cached_twice) and not is_within(path, *self.direct_appends)

    def is_at_home(self, path: str) -> bool:
        """Return whether a path without symbolic links is one of home's files."""
        own = max((len(place) for place in self.on_node if is_within(path, place)), default=0)
        return not own or any(len(place) > own and is_within(path, place) for place in self.at_home)
