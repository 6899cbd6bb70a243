/* sharers TEST: a parent and its child share memory and nothing else.  They begin when the file `go` exists.

The parent prints how many results were forbidden, and how often the two sides have met.  */
#include <pthread.h>
#include <semaphore.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/wait.h>
#include <unistd.h>

enum { ROUNDS = 150 };
struct block { _Alignas(65536) atomic_long value; pthread_mutex_t mutex; pthread_cond_t changed; sem_t turn; char saw[ROUNDS + 1]; };
static struct block *blocks;
static int child, forbidden, met;

static void counter(int until_stop) {
    long own = 0, last = 0;
    blocks[1 + child].value = -1;  /* each side has a block that never leaves it */
    for (int round = 0; until_stop ? access("stop", F_OK) : round < 10 * ROUNDS; round++, usleep(200))
        for (int i = 0; i < 1000; i++, own++) {
            long before = blocks->value++;
            met += before != last;
            last = before + 1;
        }
    blocks[1 + child].value = own;
}

static void store_buffering(void) {
    for (int round = 1; round <= ROUNDS; round++) {
        blocks[3 + child].value = round;
        while (blocks[4 - child].value < round) usleep(2000);
        usleep(rand() % 10000);
        blocks[1 + child].value = round;
        blocks[5 + child].saw[round] = blocks[2 - child].value >= round;
    }
}

static void message_passing(void) {
    for (int round = 1; child && round <= ROUNDS; round++, usleep(5000)) blocks[1].value = round, blocks[2].value = round;
    for (long flag = 0, last = 0; !child && flag < ROUNDS; last = flag, usleep(500)) {
        flag = blocks[2].value;
        forbidden += blocks[1].value < flag;
        met += flag != last && last;
    }
}

static void take_turns(void) {
    for (int round = 0; round < 15; round++, met++) {
        pthread_mutex_lock(&blocks->mutex);
        while (blocks->value % 2 != child) pthread_cond_wait(&blocks->changed, &blocks->mutex);
        long before = blocks->value;
        pthread_cond_signal(&blocks->changed);
        usleep(30000);
        forbidden += before != 2 * round + child;
        blocks->value = before + 1;
        pthread_mutex_unlock(&blocks->mutex);
        sem_post(&blocks[1 + child].turn);
        forbidden += sem_wait(&blocks[2 - child].turn) != 0;
    }
}

int main(int count, char **words) {
    const char *test = words[count - 1];
    pthread_mutexattr_t mutex;
    pthread_condattr_t condition;
    blocks = mmap(0, 7 * sizeof *blocks, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    pthread_mutexattr_init(&mutex), pthread_mutexattr_setpshared(&mutex, 1);
#ifdef ROBUST
    pthread_mutexattr_setrobust(&mutex, PTHREAD_MUTEX_ROBUST);
#endif
    pthread_condattr_init(&condition), pthread_condattr_setpshared(&condition, 1);
    pthread_mutex_init(&blocks->mutex, &mutex), pthread_cond_init(&blocks->changed, &condition);
    sem_init(&blocks[1].turn, 1, 0), sem_init(&blocks[2].turn, 1, 0);
    if ((child = fork() == 0)) dprintf(1, "worker %d\n", getpid());
    srand(child + 1);
    while (access("go", F_OK)) usleep(1000);
    if (strstr(test, "counter")) counter(*test == 'e');
    if (!strcmp(test, "store_buffering")) store_buffering();
    if (!strcmp(test, "message_passing")) message_passing();
    if (!strcmp(test, "take_turns")) take_turns();
    if (child) return forbidden;
    int status;
    wait(&status);
    if (strstr(test, "counter")) forbidden = blocks->value != blocks[1].value + blocks[2].value;
    for (int round = 1; !strcmp(test, "store_buffering") && round <= ROUNDS; round++) {
        forbidden += !blocks[5].saw[round] && !blocks[6].saw[round];
        met += blocks[5].saw[round] && blocks[6].saw[round];
    }
    printf("%d %d\n", forbidden, met);
    return status != 0;
}
