/* Without the C library, which would bind symbols and touch vector registers. */
#include <sys/syscall.h>

static inline long call(long number, long first, const void *second, long third) {
    asm volatile("syscall" : "+a"(number) : "D"(first), "S"(second), "d"(third) : "rcx", "r11", "memory");
    return number;
}

/* Say that this is the moment for a move, and wait for an empty line. */
static inline void waits(void) {
    char line;
    call(SYS_write, 1, "waits\n", 6);
    call(SYS_read, 0, &line, 1);
}

/* Run a statement just below a filled piece of stack; gives a word on whether that is still the same. */
#define GUARDED(statement) ({                                       \
    volatile char guard[4096];                                      \
    int hurt = 0;                                                   \
    for (int i = 0; i < 4096; i++) guard[i] = 0x5a;                 \
    statement;                                                      \
    for (int i = 0; i < 4096; i++) hurt |= guard[i] != 0x5a;        \
    hurt ? "overwritten" : "intact";                                \
})
