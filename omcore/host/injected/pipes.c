/* An adopted program's further pipes, as omview run serves them: see omcore/protocol/pieces.py; deputy.c includes it.

Input is only looked at, and taken out of its pipe once the job has read it.  So another reader misses nothing.  */

enum { MOST_PIPES = 32, PIPE_BYTES = 256 << 10 };

static struct pipe {
    int number, fd; /* in the job, and here; fd is -1 once it has ended */
    uint8_t writes, asked, is_last;
    uint64_t offset, offered;
    long size;
    uint8_t *data; /* output that waits for room */
} pipes[MOST_PIPES];
static int pipe_count, copy[2] = {-1, -1};

static void add_pipe(int number, int writes) {
    if (pipe_count == MOST_PIPES) return;
    struct pipe *p = &pipes[pipe_count++];
    *p = (struct pipe){.number = number, .fd = own(number, writes ? O_WRONLY : O_RDONLY), .writes = (uint8_t)writes};
    if (p->fd != number) call(SYS_close, number, 0, 0, 0, 0);
}

static void end_pipe(struct pipe *p) {
    if (p->fd >= 0) call(SYS_close, p->fd, 0, 0, 0, 0);
    p->fd = -1;
    p->size = p->asked = 0;
}

static void answer_for(const struct pipe *p, const void *data, long size) {
    say_piece((uint32_t)p->number, p->offset, p->fd < 0 ? END : MORE, data, size);
}

static void write_pipe(struct pipe *p) {
    long n = p->size ? call(SYS_write, p->fd, (long)p->data, p->size, 0, 0) : 0;
    if (n == -EAGAIN || n == -EINTR) return;
    if (n > 0) {
        p->offset += (uint64_t)n;
        p->size -= n;
        memmove(p->data, p->data + n, (uint64_t)p->size);
    }
    if (n < 0 || (!p->size && p->is_last)) end_pipe(p);
    if (!p->size) answer_for(p, 0, 0);
}

static void offer(struct pipe *p) {
    if (copy[0] < 0 && !call(SYS_pipe2, (long)copy, O_CLOEXEC | O_NONBLOCK, 0, 0, 0))
        call(SYS_fcntl, copy[0], F_SETPIPE_SZ, PIPE_BYTES, 0, 0);
    long n = call(SYS_tee, p->fd, copy[1], MOST_DATA, 2 /* SPLICE_F_NONBLOCK */, 0);
    if (n == -EAGAIN || n == -EINTR) return;
    n = n > 0 ? call(SYS_read, copy[0], (long)piece, n, 0, 0) : 0;
    if (n <= 0) end_pipe(p);
    else if (p->offered < p->offset + (uint64_t)n) p->offered = p->offset + (uint64_t)n;
    p->asked = 0;
    answer_for(p, piece, n > 0 ? n : 0);
}

static void consume(struct pipe *p, uint64_t offset) {
    long left = (long)(offset - p->offset), n = 1;
    /* Each filling of the pipe costs a round trip to the job's node. */
    if (left >= FRAME / 2 && call(SYS_fcntl, p->fd, F_GETPIPE_SZ, 0, 0, 0) < PIPE_BYTES)
        call(SYS_fcntl, p->fd, F_SETPIPE_SZ, PIPE_BYTES, 0, 0);
    for (; left > 0 && n > 0; left -= n) n = call(SYS_read, p->fd, (long)piece, left, 0, 0);
    p->offset = offset;
}

static void output_piece(struct pipe *p, uint64_t offset, uint8_t flag, const uint8_t *data, long size) {
    uint64_t known = p->offset - offset;
    if (p->size) return; /* it is answered when it has been written */
    if (!p->data) {
        long start = call(SYS_brk, 0, 0, 0, 0, 0);
        if (call(SYS_brk, start + MOST_DATA, 0, 0, 0, 0) != start + MOST_DATA) return; /* it comes again */
        p->data = (uint8_t *)start;
    }
    if (p->fd < 0 || known > (uint64_t)size) {
        answer_for(p, 0, 0);
        return;
    }
    p->size = size - (long)known;
    p->is_last = flag == END;
    memcpy(p->data, data + known, (uint64_t)p->size);
    write_pipe(p);
}

static void pipe_piece(uint32_t number, uint64_t offset, uint8_t flag, const uint8_t *data, long size) {
    struct pipe *p = pipes;
    while (p < pipes + pipe_count && (uint32_t)p->number != number) p++;
    if (p == pipes + pipe_count) return;
    if (flag == LOST) say_piece(number, p->offset, LOST, 0, 0);
    else if (p->writes) output_piece(p, offset, flag, data, size);
    else {
        if (p->fd >= 0 && p->offset < offset && offset <= p->offered) consume(p, offset);
        p->asked = p->fd >= 0 && flag == MORE && offset == p->offset;
        if (!p->asked) answer_for(p, 0, 0);
    }
}

static struct poll awaited_by(const struct pipe *p) {
    return (struct poll){p->size || p->asked ? p->fd : -1, p->writes ? POLLOUT : POLLIN, 0};
}

static void serve_pipe(struct pipe *p) {
    if (p->writes) write_pipe(p);
    else offer(p);
}
