"""Processor feature sets as integers: the concatenated CPUID words, without the bits that concern only the kernel.

Jobs and checkpoints store these numbers, so `WORDS` may only grow at its end.
"""

from __future__ import annotations

EAX, EBX, ECX, EDX = range(4)
WORDS = (
    (1, 0, ECX, "0=SSE3 1=PCLMUL 9=SSSE3 12=FMA 13=CX16 19=SSE4.1 20=SSE4.2 22=MOVBE 23=POPCNT 25=AES 27=XSAVE 28=AVX"
     " 29=F16C 30=RDRAND"),
    (7, 0, EBX, "0=FSGSBASE 3=BMI1 5=AVX2 8=BMI2 11=RTM 16=AVX512F 17=AVX512DQ 18=RDSEED 19=ADX 21=AVX512IFMA"
     " 23=CLFLUSHOPT 24=CLWB 26=AVX512PF 27=AVX512ER 28=AVX512CD 29=SHA 30=AVX512BW 31=AVX512VL"),
    (7, 0, ECX, "1=AVX512VBMI 4=PKU 5=WAITPKG 6=AVX512VBMI2 8=GFNI 9=VAES 10=VPCLMUL 11=AVX512VNNI 12=AVX512BITALG"
     " 14=AVX512VPOPCNTDQ 22=RDPID 27=MOVDIRI 28=MOVDIR64B 29=ENQCMD"),
    (7, 0, EDX, "2=AVX5124VNNIW 3=AVX5124FMAPS 8=AVX512VP2INTERSECT 14=SERIALIZE 16=TSXLDTRK 22=AMX-BF16"
     " 23=AVX512FP16 24=AMX 25=AMX-INT8"),
    (7, 1, EAX, "0=SHA512 1=SM3 2=SM4 3=RAO-INT 4=AVX-VNNI 5=AVX512BF16 7=CMPCCXADD 21=AMX-FP16 23=AVX-IFMA 31=MOVRS"),
    (7, 1, EDX, "4=AVX-VNNI-INT8 5=AVX-NE-CONVERT 8=AMX-COMPLEX 10=AVX-VNNI-INT16 19=AVX10 21=APX"),
    (0xD, 1, EAX, "0=XSAVEOPT 1=XSAVEC 2=XGETBV1"),
    (0x80000001, 0, ECX, "0=LAHF 5=LZCNT 6=SSE4a 11=XOP 16=FMA4 21=TBM 29=MONITORX"),
    (0x80000001, 0, EDX, "27=RDTSCP 30=3DNowExt 31=3DNow"),
    (0x80000008, 0, EBX, "0=CLZERO 4=RDPRU"),
)  # fmt: skip
"""Leaf, subleaf and register of CPUID, and the names of its bits."""
BITS = {
    name: 1 << 32 * index + int(bit)
    for index, word in enumerate(WORDS)
    for bit, name in (pair.split("=") for pair in word[3].split())
}


def named(names: str) -> int:
    """Return the bit mask for a space-separated list of processor features."""
    return sum(BITS[name] for name in names.split())


ALL = sum(BITS.values())
AVX512 = sum(bit for name, bit in BITS.items() if name.startswith("AVX512"))
V3 = named("SSE3 SSSE3 SSE4.1 SSE4.2 POPCNT CX16 LAHF AVX AVX2 BMI1 BMI2 F16C FMA LZCNT MOVBE XSAVE")
"""x86-64-v3.  Older processors run some of its instructions as other ones, without a fault: LZCNT as BSR."""
OF_GLIBC = ("AVX512F", "AVX512VL", "AVX512BW", "AVX512DQ", "AVX512CD", "RTM", "XSAVEC")
"""Beyond v3, glibc would use these in every program: in memcpy(), and to bind symbols."""
_BEST_KNOWN = ("AVX-512", "AVX2", "AVX", "AMX", "SHA", "SSE4a", "ADX")
_SHOWN = 2


def in_words(features: int) -> str:
    """Format a processor feature set for a message: "AVX-512, ADX and 5 more extensions"."""
    whole = bool(features & BITS["AVX512F"])
    names = ["AVX-512"] * whole + [name for name, bit in BITS.items() if bit & features & ~(AVX512 * whole)]
    names.sort(key=lambda name: (*_BEST_KNOWN, name).index(name))
    if len(names) > _SHOWN + 1:
        names[_SHOWN:] = [f"{len(names) - _SHOWN} more extensions"]
    return " and ".join(filter(None, (", ".join(names[:-1]), *names[-1:]))) or "some newer instructions"
