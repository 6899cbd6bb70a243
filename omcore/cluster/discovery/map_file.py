"""Finds and reads the map of nodes: the one named in the settings, or one where openMosix kept it."""

from __future__ import annotations

import logging
import os
import re
from pathlib import Path

from omcore.cluster.discovery.openmosix import parse_map
from omcore.common.text import NotText, clean, decode
from omcore.config import Config
from omcore.errors import ConfigError
from omcore.protocol.requests import NodeMap

log = logging.getLogger(__name__)

MAX_MAP_BYTES = 1 << 20
USUAL = (Path("/etc/openmosix.map"), Path("/etc/hpc.map"), Path("/etc/mosix.map"))


def map_path(config: Config, folder: Path) -> Path | None:
    """Return the path of the map in effect; a relative path is resolved against `folder`."""
    if config.map:
        return folder / os.path.expanduser(config.map)  # `Path.expanduser` raises for an unknown user
    return next(filter(os.path.isfile, USUAL), None)


def read_file(path: Path) -> NodeMap:
    """Read a map file without parsing it.  Raises ConfigError."""
    try:
        with open(path, "rb") as file:
            data = file.read(MAX_MAP_BYTES + 1)
    except OSError as error:
        raise ConfigError(f"The map {path} cannot be read: {error.strerror}", "is the path right?") from error
    if len(data) > MAX_MAP_BYTES:
        raise ConfigError(f"{path} is too long for a map", f"at most {MAX_MAP_BYTES} bytes; is it the right file?")
    if b"\0" not in data:  # else UTF-16
        data = re.sub(rb"#[^\r\n]*", b"", data)  # the comments of an old map may be Latin-1
    try:
        return NodeMap(clean(str(path.absolute()), 1000), decode(data))
    except NotText as error:
        raise ConfigError(f"{path}, {error}", "is it the right file?") from error


def find_map(config: Config, folder: Path) -> NodeMap:
    """Return the map for a starting engine.

    A mistake in a map that the settings name raises ConfigError.  One that nobody named must not stop the engine.
    """
    path = map_path(config, folder)
    try:
        found = read_file(path) if path else NodeMap()
    except ConfigError as error:
        if config.map:
            raise
        log.warning("map not read error=%s", error.text)
        return NodeMap()
    if config.map:
        parse_map(found.text, found.source)
    return found
