/* Preloaded into CPython 3.11, this sums the processor time during which a thread holds the GIL.
 *
 * CPython signals one condition variable of _PyRuntime whenever a thread has taken the GIL, and
 * another whenever it drops it. The file $GIL_METER/<pid> has two 64-bit words: the benchmark sets
 * the first while the meter shall run, and the second is the sum in nanoseconds. The sum includes
 * one reading of the clock for each hold, so it errs on the high side. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <time.h>
#include <unistd.h>

#define RUNTIME_BYTES 4096

static int (*real_signal)(pthread_cond_t *);
static char *runtime;
static pthread_cond_t *taken;
static volatile int64_t *words;
static int64_t since_ns; /* The GIL's own mutex is held at both signals. */

__attribute__((constructor)) static void begin(void) {
    char path[4096];
    if (!getenv("GIL_METER") || !(runtime = dlsym(RTLD_DEFAULT, "_PyRuntime"))) return;
    snprintf(path, sizeof path, "%s/%d", getenv("GIL_METER"), getpid());
    int file = open(path, O_RDWR | O_CREAT | O_CLOEXEC, 0600);
    if (file < 0) return;
    if (ftruncate(file, 16) == 0) {
        void *mapped = mmap(NULL, 16, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
        if (mapped != MAP_FAILED) words = mapped;
    }
    close(file);
}

static int64_t thread_ns(void) {
    struct timespec now;
    clock_gettime(CLOCK_THREAD_CPUTIME_ID, &now);
    return now.tv_sec * 1000000000LL + now.tv_nsec;
}

int pthread_cond_signal(pthread_cond_t *condition) {
    if (!real_signal) real_signal = dlsym(RTLD_NEXT, "pthread_cond_signal");
    if (words && (uintptr_t)condition - (uintptr_t)runtime < RUNTIME_BYTES) {
        if (!taken) taken = condition;
        if (condition == taken) since_ns = words[0] ? thread_ns() : 0;
        else if (since_ns) words[1] += thread_ns() - since_ns;
    }
    return real_signal(condition);
}
