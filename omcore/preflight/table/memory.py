"""Lists whether a move carries, loses or refuses each kind of mapping, and each of the VmFlags of /proc/PID/smaps."""

from __future__ import annotations

from omcore.errors import IN_A_MOMENT
from omcore.preflight.table.descriptors import WITHOUT_QUEUES
from omcore.preflight.table.proofs import HELD, WORDS_ONLY, io, kind, memory, refusal
from omcore.preflight.table.row import (
    AS_ROOT,
    WITHOUT,
    carried,
    changed,
    refused,
    unknown,
    unseen,
    words,
)

ROWS = (
    carried(
        words("map", "anonymous file [heap] [stack] [vdso] [vvar]"),
        "heap, stacks, anonymous memory, mapped files and the vDSO",
        HELD,
    ),
    changed(
        words("map", "[vvar_vclock] [vsyscall] [uprobes] [sigpage] [vectors]"),
        "other pages that the kernel maps into a process",
        "The new kernel gives its own.",
        HELD,
    ),
    carried(
        "map nameless",
        "memory shared inside the job, mapped memory files and deleted files, POSIX semaphores",
        memory("files"),
    ),
    carried("map sysv", "System V memory; in a job of root also queues and semaphores", kind("system-v")),
    carried("map aio", "asynchronous I/O of the kernel (`io_setup`) in a job of root", kind("aio")),
    carried(
        words("vm", "rd wr ex sh mr mw me ms gd nr"),
        "access rights, sharing, `MAP_GROWSDOWN` and `MAP_NORESERVE`",
        HELD,
    ),
    carried(words("vm", "sr rr dc dd wf hg nh mg"), "advice given by `madvise()`", HELD),
    carried("vm lo", "memory locked by `mlock()`", HELD),
    carried("vm ht", "explicit huge pages, where the destination has enough of them", HELD),
    carried("vm gu", "guard pages (`MADV_GUARD_INSTALL`)", HELD),
    changed(
        words("vm", "ac sd de dw mm ar uw"),
        "the kernel's bookkeeping, and the write protection by which omview copies ahead",
        "The new kernel keeps its own.",
        HELD,
    ),
    carried(("vm lf", "memory_lock"), "memory locked by `MLOCK_ONFAULT` or `mlockall()`", memory("all_locked")),
    carried("vm sl", "sealed memory (`mseal`), if the other kernel has seals", memory("attributes")),
    carried("protection_key", "protection keys, and each thread's rights to them", memory("attributes")),
    carried((), "the ban on writable code (`PR_SET_MDWE`), if the other kernel has it", memory("attributes")),
    changed(
        "vm dp",
        "droppable memory, as `getrandom()` of glibc uses",
        "It is empty, as the kernel may make it at any time.",
        HELD,
    ),
    changed("vm bt", "branch target identification on aarch64", "Mapped code may run without that check.", HELD),
    changed("map named", "names of anonymous memory (`PR_SET_VMA`)", "Shared memory loses its name.", HELD),
    changed(
        (),
        "a private mapping that is larger than the new node's memory and swap",
        "It gets `MAP_NORESERVE`. A node that never overcommits (`vm.overcommit_memory=2`) rolls the move back.",
        memory("wide"),
    ),
    changed(
        "many_nameless",
        "500 or more memory files or deleted files",
        "Each lengthens the freeze by about a millisecond.",
        io("can_move_agrees", "the_most_memory_files_move_and_more_are_refused"),
        "{owner} has {thing} memory or deleted files, and each lengthens the freeze by about a millisecond",
        "If it cannot pause that long: omview lock",
    ),
    refused(
        "memory_files",
        "without root, more memory files or shared mappings than `net.core.wmem_max` allows: often about 540",
        "{owner} has {thing}",
        "Ask root to raise the sysctl net.core.wmem_max on all nodes, to 1024 times their number.",
        io("can_move_agrees", "the_most_memory_files_move_and_more_are_refused"),
    ),
    refused(
        "address_space",
        "a process that has used up its address space (`ulimit -v`)",
        "{owner} has used all of its {thing} of address space, and saving it takes a little more",
        "It can move when it has freed some, or with a higher limit (ulimit -v; while it runs: prlimit --as).",
        refusal("address_space"),
    ),
    refused(
        "shared_memory",
        "memory shared with a process outside the job",
        "{owner} is outside the job and shares memory with it: {thing}",
        "Run both as one job, or end the other.",
        kind("memory-outside"),
    ),
    refused(
        "sysv",
        "System V memory of the machine, in a process that is not a job",
        "{owner} uses System V shared memory of the whole machine",
        "Run it as a job of its own.",
        WORDS_ONLY,
    ),
    refused(
        "sysv_unattached",
        "System V queues, semaphores and unattached memory in an ordinary user's job",
        "{owner} has System V objects ({thing}), which only root can make again on another node",
        AS_ROOT,
        kind("system-v", user=True),
        code="sysv",
    ),
    refused(
        "aio",
        "asynchronous I/O of the kernel in an ordinary user's job",
        "{owner} uses asynchronous input and output (io_setup), not saved without root",
        AS_ROOT,
        WORDS_ONLY,
        hints=WITHOUT_QUEUES,
    ),
    refused(
        "deleted_mapping",
        "mapped deleted files in an ordinary user's job, on processors other than x86-64 and aarch64",
        "{owner} has {thing} mapped, which was deleted, and that is not saved without root",
        AS_ROOT,
        WORDS_ONLY,
    ),
    refused(
        "newline_mapped",
        "a mapped file with a line break in its name, in an ordinary user's job",
        "{owner} has a file mapped whose name holds a line break ({thing}), which cannot be saved without root",
        "Give the file another name.",
        WORDS_ONLY,
    ),
    refused(
        "secret_memory",
        "secret memory (`memfd_secret`)",
        "{owner} has secret memory (memfd_secret), which nobody else can read",
        WITHOUT,
        refusal("secret_memory"),
        never=True,
    ),
    refused(
        words("vm", "io pf sf"),
        "memory of a device",
        "{owner} has memory of a device mapped ({thing})",
        "It can move when it runs without that device.",
        WORDS_ONLY,
        code="device",
    ),
    refused(
        words("vm", "um ui"),
        "memory that is filled through userfaultfd, as during a lazy move",
        "{owner} has memory that another process fills on demand (userfaultfd)",
        IN_A_MOMENT,
        refusal("on_demand"),
        code="on_demand",
        transient=True,
    ),
    unknown("vm ss", "a shadow stack"),
    unknown("vm mt", "tagged memory (MTE)"),
    unknown("map socket", "a mapped socket"),
    unseen("`mlockall(MCL_FUTURE)` before anything is locked", "New memory is not locked."),
    unseen(
        "in an ordinary user's job, the unmapped part of a closed, deleted file that is mapped only privately",
        "`mremap()` cannot reach it any more, and a written page that is dropped reads as zeros.",
    ),
    unseen(
        "in an ordinary user's job, a closed, mapped file whose only remaining name is in another directory",
        "The mapping becomes a copy, unless the job has the file open by that name.",
    ),
    unseen(
        "the robust mutexes that a job holds in a shared file, if it is lost or discarded while it is frozen",
        "They stay locked, because a frozen copy must not release them.",
    ),
    unseen(
        "in a lazy move or an adoption, a protection key that no mapping has and to which no thread has a right",
        "It is free after the move.",
    ),
    unseen(
        "through which descriptor a file was mapped, which Linux does not show",
        "The mapping counts as another opening of the file: a later write lease fails with `EAGAIN`, and closing the "
        "descriptor releases a `flock()` or open file description lock that the mapping would have kept.",
    ),
    unseen("in a lazy move or an adoption, the ban on writable code", "**The program is no longer protected by it.**"),
    unseen("the adjustments of `SEM_UNDO`", "A process that ends after the move does not give its semaphores back."),
    unseen(
        "NUMA policies (`mbind()`, `set_mempolicy()`), which omview does not look for",
        "The new node places the memory as it likes.",
    ),
)
