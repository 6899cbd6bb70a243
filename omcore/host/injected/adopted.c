/* What only the deputy of an adopted program does; deputy.c includes it.

It keeps the program's name and words, so that ps and pgrep find it.  Its own words are its environment, in the order of
the enumeration below: see omcore/adoption/deputy_program.py.  */

enum { OF_JOB, OF_NAME, OF_ENGINE, OF_TERMINAL, OF_STREAMS, OF_INPUT, OF_PLACE, OF_PIPES, SETTINGS };
enum { ALONE_MS = 3000, BY_KERNEL = 0x80, ELSEWHERE = 3 /* as in omcore/preflight/surroundings.py */ };

static uint64_t alone_since;
static uint8_t told_alone;

static int has(const char *word, int letter) {
    while (*word && *word != letter) word++;
    return *word;
}

static void tell_user(const void *words, long size) {
    struct termios mode;
    if (size <= 0 || call(SYS_ioctl, 2, TCGETS, (long)&mode, 0, 0)) return;
    call(SYS_write, 2, (long)"omview: ", 8, 0, 0);
    call(SYS_write, 2, (long)words, size, 0, 0);
    call(SYS_write, 2, (long)(mode.c_oflag & OPOST ? "\n" : "\r\n"), mode.c_oflag & OPOST ? 1 : 2, 0, 0);
}

static void tell_if_alone(uint64_t time) {
    static const char words[] = "the engine is gone; the job keeps running, and what you type waits (omview serve --daemon)";
    if (line >= 0) return;
    if (!alone_since) alone_since = time;
    if (told_alone || time - alone_since < ALONE_MS) return;
    told_alone = 1;
    if (ever && has_terminal_input && in_foreground()) tell_user(words, sizeof words - 1);
}

static void tell_size(void) {
    uint8_t size[8];
    if (out[2].used && !call(SYS_ioctl, out[2].fd, TIOCGWINSZ, (long)size, 0, 0)) say(WINDOW, size, 4, 0, 0);
}

static int is_own_limit(const uint8_t *info) { /* the job has the program's limit of CPU time, too */
    int code;
    memcpy(&code, info + 8, sizeof code);
    return code == BY_KERNEL && info[0] == SIGXCPU;
}

static struct { /* see omcore/shim/trapped/deputy_files.py */
    uint32_t number, fd;
    uint64_t after;
    long first, second;
    uint8_t data[FRAME];
} file_call;
static uint64_t call_serial;
static long call_result;
static uint8_t call_waits;

static void make_file_call(void) { /* once all output before it has been written */
    if (!call_waits) return;
    struct stream *s = &out[file_call.fd - 1];
    for (long before = -1; s->size && s->size != before; print((int)file_call.fd - 1)) before = s->size;
    if (s->size || s->received < file_call.after) return;
    long n = file_call.number;
    if (n == SYS_pwrite64) call_result = call(n, s->fd, (long)file_call.data, file_call.first, file_call.second, 0);
    else if (n == SYS_lseek || n == SYS_ftruncate || n == SYS_fsync || n == SYS_fdatasync)
        call_result = call(n, s->fd, file_call.first, file_call.second, 0, 0);
    else call_result = -ENOSYS;
    call_waits = 0;
    say_piece(FILE_CALL, call_serial, MORE, &call_result, sizeof call_result);
}

static void call_piece(uint64_t serial, long size) {
    long data = size - (long)(sizeof file_call - FRAME);
    if (data < 0 || data > FRAME) return;
    if (serial == call_serial) {
        if (!call_waits) say_piece(FILE_CALL, serial, MORE, &call_result, sizeof call_result);
        return;
    }
    memcpy(&file_call, piece, (uint64_t)size);
    if (file_call.number == SYS_pwrite64) file_call.first = data;
    call_waits = (file_call.fd == 1 || file_call.fd == 2) && out[file_call.fd - 1].file;
    call_serial = call_waits ? serial : 0;
}

static void hear_piece(long size) {
    struct __attribute__((packed)) {
        uint32_t number;
        uint64_t offset;
        uint8_t flag;
    } head;
    size -= (long)sizeof head;
    if (size < 0 || size > MOST_DATA) hang_up();
    if (!get(&head, sizeof head) || !get(piece, size)) return;
    if (head.number == KEYS) keys_piece(head.offset, piece, size);
    else if (head.number == FILE_CALL) call_piece(head.offset, size);
    else pipe_piece(head.number, head.offset, head.flag, piece, size);
}

static void keep_pipes(const char *list) { /* as in "3r,63w,", in ascending order; closes all else above 2 */
    int numbers[MOST_PIPES], count = 0, next = 3;
    uint8_t writes[MOST_PIPES];
    for (; *list && count < MOST_PIPES; list += 2, count++) {
        for (numbers[count] = 0; *list <= '9'; list++) numbers[count] = numbers[count] * 10 + *list - '0';
        writes[count] = *list == 'w';
        if (numbers[count] > next) call(SYS_close_range, next, numbers[count] - 1, 0, 0, 0);
        next = numbers[count] + 1;
    }
    call(SYS_close_range, next, 0xffffffff, 0, 0, 0);
    for (int i = 0; i < count; i++) add_pipe(numbers[i], writes[i]);
}

static void release_streams(const char *of_terminal, const char *served) {
    /* The job has such a file itself, and a second writer would stand in the way of its moves. */
    for (int fd = 0; fd < 3; fd++)
        if (!has(of_terminal, '0' + fd) && !has(served, '0' + fd)) {
            call(SYS_close, fd, 0, 0, 0, 0);
            call(SYS_openat, AT_FDCWD, (long)"/dev/null", O_RDWR, 0, 0); /* gets the lowest free number */
        }
}

static int terminal_at(char digit) { /* if it is no standard stream, it is the controlling one */
    if (digit - '0' != ELSEWHERE) return digit - '0';
    return (int)call(SYS_openat, AT_FDCWD, (long)"/dev/tty", O_RDWR | O_CLOEXEC | O_NOCTTY, 0, 0);
}

/* The tracer lets go after the call that sets the name.  So all before that is done also for a stopped program. */
static void begin_adopted(char **words, char **settings) {
    int group = (int)call(SYS_getpgid, 0, 0, 0, 0, 0);
    words_size = *settings - *words;
    for (int i = 0; i < SETTINGS; i++)
        while (*settings[i]++ != '=') {
        }
    release_streams(settings[OF_TERMINAL], settings[OF_STREAMS]);
    keep_pipes(settings[OF_PIPES]);
    call(SYS_chdir, (long)"/", 0, 0, 0, 0);
    call_witness_late();
    for_group &= 1UL << (SIGINT - 1) | 1UL << (SIGQUIT - 1) | 1UL << (SIGTSTP - 1) | 1UL << (SIGHUP - 1);
    call(SYS_prctl, PR_SET_NAME, (long)settings[OF_NAME], 0, 0, 0);
    job = settings[OF_JOB];
    door_path = settings[OF_ENGINE];
    if (!*settings[OF_TERMINAL]) return;
    terminal = own(terminal_at(*settings[OF_TERMINAL]), O_RDONLY);
    has_terminal_input = *settings[OF_TERMINAL] == '0';
    owns_mode = has_terminal_input && has(settings[OF_TERMINAL], '1');
    /* One of the program's other process groups had the foreground. */
    if (*settings[OF_PLACE] == 'f') call(SYS_ioctl, terminal, TIOCSPGRP, (long)&group, 0, 0);
}
