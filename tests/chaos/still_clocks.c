/* Preloaded into a host's engine and its pods: takes the length of the host's pauses off their clocks.
   The file that OMVIEW_TEST_PAUSED names holds that length in nanoseconds. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <pthread.h>
#include <semaphore.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <time.h>
#include <unistd.h>

#define SECOND 1000000000LL
#define REAL(name) static __typeof__(name) *real; if (!real) real = dlsym(RTLD_NEXT, #name)

static volatile long long *paused;

__attribute__((constructor)) static void begin(void) {
    const char *path = getenv("OMVIEW_TEST_PAUSED");
    int fd = path ? open(path, O_RDONLY) : -1;
    if (fd < 0) return;
    void *shared = mmap(0, sizeof *paused, PROT_READ, MAP_SHARED, fd, 0);
    if (shared != MAP_FAILED) paused = shared;
    close(fd);
}

static long long lost(clockid_t clock) {
    return paused && (clock == CLOCK_MONOTONIC || clock == CLOCK_BOOTTIME) ? *paused : 0;
}

static struct timespec plus(const struct timespec *time, long long ns) {
    struct timespec sum = {time->tv_sec + ns / SECOND, time->tv_nsec + ns % SECOND};
    if (sum.tv_nsec < 0) sum.tv_sec--, sum.tv_nsec += SECOND;
    if (sum.tv_nsec >= SECOND) sum.tv_sec++, sum.tv_nsec -= SECOND;
    return sum;
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    REAL(clock_gettime);
    long long ns;
    do {  /* a pause may begin between the two readings */
        ns = lost(clock);
        if (real(clock, time)) return -1;
    } while (ns != lost(clock));
    *time = plus(time, -ns);
    return 0;
}

int clock_nanosleep(clockid_t clock, int flags, const struct timespec *time, struct timespec *left) {
    REAL(clock_nanosleep);
    struct timespec until = plus(time, flags & TIMER_ABSTIME ? lost(clock) : 0);
    return real(clock, flags, &until, left);
}

int sem_clockwait(sem_t *semaphore, clockid_t clock, const struct timespec *time) {
    REAL(sem_clockwait);
    struct timespec until = plus(time, lost(clock));
    return real(semaphore, clock, &until);
}

/* The condition's clock cannot be asked for, but only the calendar is past a billion seconds. */
int pthread_cond_timedwait(pthread_cond_t *condition, pthread_mutex_t *mutex, const struct timespec *time) {
    REAL(pthread_cond_timedwait);
    struct timespec until = plus(time, time->tv_sec < SECOND ? lost(CLOCK_MONOTONIC) : 0);
    return real(condition, mutex, &until);
}
