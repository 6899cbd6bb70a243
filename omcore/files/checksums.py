"""Computes the checksums of a parcel's files on the source, reading them as the job's owner."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Collection

from omcore.common import build
from omcore.common.text import clean
from omcore.errors import Refused
from omcore.files.parcel import MAX_BYTES, MAX_FILES
from omcore.host.forking.client import standalone
from omcore.types import Account, ShippedFile

_WORKER = standalone("files.checksum_worker")
_SUM_S = 60.0


async def sum_files(root: str, paths: Collection[str], account: Account | None = None) -> tuple[ShippedFile, ...]:
    """Return size, mode and digest of these files below `root`; raises `Refused` if one cannot be shipped.

    `account`: read as this user; None: as ourselves, who are the job's owner.
    """
    build.check_files()
    if len(paths) > MAX_FILES:
        raise Refused(f"{len(paths)} files would have to be sent; at most {MAX_FILES} can be.", "Install them there.")
    identity = [account.uid, account.gid, list(account.groups)] if account else None
    task = {"root": root, "paths": list(paths), "account": identity, "max_bytes": MAX_BYTES}
    process = await asyncio.create_subprocess_exec(
        *_WORKER, stdin=asyncio.subprocess.PIPE, stdout=asyncio.subprocess.PIPE, env={}
    )
    try:
        async with asyncio.timeout(_SUM_S):
            out, _ = await process.communicate(json.dumps(task).encode() + b"\n")
    except TimeoutError:
        raise Refused("Its files could not be read in a minute.", "Is a disk or a network slow?") from None
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()
    try:
        answer = json.loads(out)
    except ValueError:
        raise Refused("Its files could not be read: the reader died.") from None
    if "failed" in answer:
        path, text = answer["failed"]
        raise Refused(f"{clean(path, 200)} {text}, so it cannot be taken along.", "Install it there.")
    return tuple(ShippedFile(path, size, mode, digest) for path, size, mode, digest in answer["files"])
