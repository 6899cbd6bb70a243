"""The table of cases.  Their programs are in `victims/`."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from tools.processors.plays import as_part, goes_back, is_adopted, is_restored, is_saved, is_tossed, stays, travels

PACKAGES = "gcc libc6-dev python3-numpy libopenblas0-pthread openssl golang-go default-jdk-headless"


@dataclass(frozen=True, slots=True)
class Without:
    """Measures to remove, and a pattern for how the case must then fail."""

    measures: str
    failure: str


@dataclass(frozen=True, slots=True)
class Case:
    """`needs`: the flags that this machine's processor must have, or with "-" must lack."""

    topic: str
    route: str
    play: Callable[[str, str], None]
    command: str
    without: Without | None = None
    needs: str = "avx512f"

    @property
    def name(self) -> str:
        """As it is printed and chosen."""
        return f"{self.topic}:{self.route}"


_COMMON = partial(travels, options="--processor common")
_RETURNS = partial(travels, returns=True)
_KEEPS_AVX512 = partial(stays, reason="uses AVX-512")
_KEEPS_V3 = partial(stays, reason="wrong results without a fault")

_OVERWRITTEN = Without("widening", r"ended (.*overwritten|(early )?with \((135|139),)")  # a pointer was hit
_HALVED = Without("conversion", "ymm3 = 1 2 0 0")
_SIGILL = Without("catching", "ended .*own handler")
_UNMASKED = Without("masking", "did not move .* uses AVX-512|node and moves")
_MASKS = "avx512f cpuid_fault"
_WITH_XSAVEC = "env GLIBC_TUNABLES=glibc.cpu.hwcaps=-AVX512F,-AVX512VL,-AVX512BW,-AVX512DQ,-AVX512CD,-RTM"
_VARIABLES = (
    "env OPENBLAS_CORETYPE=Haswell"
    " NPY_DISABLE_CPU_FEATURES='AVX512F AVX512CD AVX512_SKX AVX512_CLX AVX512_CNL AVX512_ICL AVX512_SPR'"
)
"""What `--processor common` falls back on where CPUID cannot fault."""
_SIGSEGV = r"ended with \(139,"

CASES = (
    Case("lazy", "hxh", travels, "./victim lazy", _OVERWRITTEN),
    Case("lazy", "exe", travels, "./victim lazy", needs=""),
    Case("lazy", "nx", travels, "./victim lazy", needs=""),
    Case("tlsdesc", "hx", travels, "./linked tlsdesc", _OVERWRITTEN),
    Case("frame", "xh", travels, "./victim frame", _HALVED),
    Case("frame", "hx", travels, "./victim frame", needs=""),
    Case("frame", "eh", travels, "./victim frame", _HALVED, needs=""),
    Case("nodefer", "xh", travels, "./victim nodefer", _HALVED),
    Case("nodefer", "hx", travels, "./victim nodefer", needs=""),
    Case("switched", "xh", travels, "./victim switched", _HALVED),
    Case("switched", "hx", travels, "./victim switched", needs=""),
    Case("wide", "xh", _KEEPS_AVX512, "./victim wide", Without("conversion", "moved .*zmm17 = 0")),
    Case("live", "xh", _KEEPS_AVX512, "./victim live", Without("image-check copy-check", "moved .*zmm17 = 0")),
    Case("storm", "xhxhxhxhx", is_tossed, "./victim storm", Without("conversion", "[1-9] wrong sums")),
    # CRIU itself refuses a processor without xsave.  So it takes Sandy Bridge to show the wrong result.
    Case("lzcnt", "xn", _KEEPS_V3, "./victim lzcnt", needs=""),
    Case("lzcnt", "xs", _KEEPS_V3, "./victim lzcnt", Without("rules", r"moved .*lzcnt\(1\) = 0"), needs=""),
    Case("stack", "hx", partial(stays, reason="signal stack"), "./victim stack", Without("image-check", _SIGSEGV)),
    Case("tunable", "xhx", travels, "./victim lazy", Without("tunable", "did not move .* uses AVX-512")),
    Case("static", "xhx", _COMMON, "env -u GLIBC_TUNABLES ./victim-static lazy", _UNMASKED, _MASKS),
    Case("native", "xh", goes_back, "./victim native", _SIGILL),
    Case("amd", "ex", goes_back, "./victim amd", _SIGILL, "-sse4a"),
    Case("binding", "xh", travels, "./linked binding", Without("no-xsavec", r"node and moves are \('x', 2")),
    Case("xsavec", "xh", _RETURNS, f"{_WITH_XSAVEC} ./linked binding", Without("catching", _SIGSEGV), "xsavec"),
    Case("numpy", "xh", _KEEPS_AVX512, "sh matrices.sh"),
    Case("numpy", "hxh", travels, "sh matrices.sh", needs=""),
    Case("numpy-common", "xhx", _COMMON, "sh matrices.sh", _UNMASKED, _MASKS),
    Case("numpy-common", "xex", _COMMON, "sh matrices.sh", needs=_MASKS),
    Case("numpy-variables", "xh", travels, f"{_VARIABLES} sh matrices.sh"),
    Case("openssl", "xh", _KEEPS_AVX512, "sh stream.sh"),
    Case("openssl", "hxh", travels, "sh stream.sh", needs=""),
    Case("openssl-common", "xhx", _COMMON, "sh stream.sh", _UNMASKED, _MASKS),
    Case("go", "xhx", travels, "./sums", needs="-sha_ni"),
    Case("go-common", "xhx", _COMMON, "./sums", needs=_MASKS),
    Case("go-common", "xex", _COMMON, "./sums", needs=_MASKS),
    # By itself Java avoids AVX-512 on early Skylakes.  With the option it uses as much as CPUID shows.
    Case("java-common", "xhx", _COMMON, "java -Xmx64m -XX:UseAVX=3 -XX:-PrintWarnings Sums", _UNMASKED, _MASKS),
    # The nodes have a Python that reads its own /proc/PID/stat in each fork.
    Case("start-times", "xhx", travels, "env OMVIEW_START_TIMES=1 ./victim lazy", needs=""),
    Case("ud2", "xh", travels, "./victim ud2", needs=""),
    Case("fma4", "xh", _RETURNS, "./victim fma4", needs="adx -sse4a"),
    Case("keys", "xh", partial(stays, reason="protection key"), "./victim keys", needs="ospke"),
    # No removal: without the check its dump runs into the limit on a freeze, after three minutes.
    Case("asan", "xh", partial(stays, reason="sanitizer"), "./victim-asan lzcnt", needs="adx"),
    Case("clocks", "xhxhx", is_tossed, "./victim clocks", needs=""),
    Case("vdso", "xh", travels, "./victim vdso", needs=""),
    Case("vdso", "hx", travels, "./victim vdso", needs=""),
    Case("part", "xh", as_part, "./victim frame", _HALVED),
    Case("part-back", "xh", as_part, "./victim native", _SIGILL),
    Case("checkpoint", "xh", is_restored, "./victim frame", _HALVED),
    Case("checkpoint", "hx", is_restored, "./victim lazy", _OVERWRITTEN),
    Case("saved", "xh", is_saved, "./victim frame", _HALVED),
    Case("saved", "hx", is_saved, "./victim lazy", _OVERWRITTEN),
    Case("adopted", "hx", is_adopted, "./victim lazy", _OVERWRITTEN),
)
