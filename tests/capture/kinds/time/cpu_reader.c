/* Reads its CPU clocks all the time, in several threads, while its main thread waits in wait4() for a child.
 *
 * The child ends with the input.  Then it prints how often a clock went back, and what the child has used.
 */
#define _GNU_SOURCE
#include <pthread.h>
#include <stdio.h>
#include <sys/resource.h>
#include <sys/times.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

static volatile int done, fell;

static long of_clock(clockid_t which) {
    struct timespec time;
    clock_gettime(which, &time);
    return time.tv_sec * 1000000000 + time.tv_nsec;
}

static long in_all(struct rusage *usage) {
    return (usage->ru_utime.tv_sec + usage->ru_stime.tv_sec) * 1000000 + usage->ru_utime.tv_usec + usage->ru_stime.tv_usec;
}

static long reading(long which) {
    struct rusage usage;
    struct tms ticks;
    if (which < 2) return which ? of_clock(CLOCK_THREAD_CPUTIME_ID) : clock();
    if (which == 2) return times(&ticks), ticks.tms_utime + ticks.tms_stime;
    return getrusage(which == 3 ? RUSAGE_SELF : RUSAGE_THREAD, &usage), in_all(&usage);
}

static void *watch(void *which) {
    for (long last = 0, now; !done; last = now)
        if ((now = reading((long)which)) < last) fell |= 1 << (long)which;
    return 0;
}

static void *wait_for_ever(void *child) {
    struct rusage usage;
    wait4((long)child, 0, 0, &usage);
    return 0;
}

int main(void) {
    pthread_t readers[5], waiter;
    struct rusage usage;
    char letter;
    void *result;
    pid_t child = fork();
    if (!child) {
        while (of_clock(CLOCK_PROCESS_CPUTIME_ID) < 200000000) continue;
        for (puts("up"), fflush(stdout); read(0, &letter, 1) > 0; fflush(stdout)) puts("there");
        return 0;
    }
    pid_t idle = fork();
    if (!idle) return pause();
    pthread_create(&waiter, 0, wait_for_ever, (void *)(long)idle);
    for (long which = 0; which < 5; which++) pthread_create(&readers[which], 0, watch, (void *)which);
    if (wait4(child, 0, 0, &usage) != child) return 1;
    done = 1;
    for (int which = 0; which < 5; which++) pthread_join(readers[which], 0);
    pthread_cancel(waiter), pthread_join(waiter, &result);
    kill(idle, SIGKILL), wait(0);
    printf("fell %d, tenths %ld, cancelled %d\n", fell, (in_all(&usage) + 1000) / 100000, result == PTHREAD_CANCELED);
}
