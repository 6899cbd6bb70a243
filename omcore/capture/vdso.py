"""The vDSO of a process: the kernel's code for reading clocks.

The process has noted addresses in it.  If its main functions lie elsewhere in that of the destination, CRIU restores
the old one as anonymous memory, a *proxy*, and makes those functions jump to the new one.
"""

from __future__ import annotations

import struct
import zlib

from omcore.capture import elf, pod_processes
from omcore.host.linux import procfs

_SIGNATURE = b"CRIUvDSO"
_MARK = struct.Struct("<8sQ8xQ")  # struct vdso_mark, at the start of the new vDSO: the proxy's code, and its data
_GETRES, _GETRANDOM = b"__vdso_clock_getres", b"__vdso_getrandom"  # on zeros, getrandom() asks the kernel


class Vdso:
    """The vDSO of one stopped process; raises OSError."""

    def __init__(self, pid: int, mappings: list[procfs.Mapping]) -> None:
        self.pid = pid
        self._own = next((range(one.start, one.end) for one in mappings if one.path == "[vdso]"), range(0))
        self._code = pod_processes.peek(pid, self._own.start, len(self._own)) if self._own else b""
        marked = self._code.startswith(_SIGNATURE)
        self.proxy: tuple[int, ...] = _MARK.unpack_from(self._code)[1:] if marked else ()

    def sum(self) -> int:
        """Return a checksum of the vDSO's code and address."""
        return zlib.crc32(self._code, zlib.crc32(b"%d" % self._own.start))

    def has(self, address: int) -> bool:
        """Return whether an address is in the vDSO's code, or in a proxy, which is assumed to be as large."""
        return address in self._own or any(0 <= address - start < len(self._own) for start in self.proxy[:1])

    def functions(self) -> list[int]:
        """Return the process's addresses of the vDSO functions that CRIU overlooks; 0 for a missing one."""
        return self._addresses(_GETRES, _GETRANDOM)

    def clock_gettime(self) -> int:
        """Return the address that the process has noted of clock_gettime(); 0 if there is none."""
        return self._addresses(b"__vdso_clock_gettime")[0]

    def _addresses(self, *names: bytes) -> list[int]:
        start = self.proxy[0] if self.proxy else self._own.start

        def read(at: int, size: int) -> bytes:
            return pod_processes.peek(self.pid, start + at, size) if self.proxy else self._code[at : at + size]

        try:
            found = elf.symbols(read)
        except ValueError, OSError:  # of a program of 32 bits
            found = {}
        return [start + found[name] if name in found else 0 for name in names]


def without_proxy(pid: int, mappings: list[procfs.Mapping]) -> list[procfs.Mapping]:
    """Return a stopped process's mappings, except for an old vDSO and its data that CRIU has kept; raises OSError."""
    if not any(one.permissions == "r-xp" and not one.path for one in mappings):
        return mappings
    proxy = Vdso(pid, mappings).proxy
    return [one for one in mappings if one.start not in proxy]
