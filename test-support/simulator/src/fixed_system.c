// Preloaded into the process of a seed, this replaces the system's random numbers, clocks and cores.
// Everything that draws from them then repeats: tokio's `select!`, hash maps and `rand`.
#define _GNU_SOURCE
#include <sched.h>
#include <signal.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/random.h>
#include <time.h>

static uint64_t seed;
// Each thread has a sequence of its own, so that the order of the threads does not matter.
static _Thread_local uint64_t drawn;

__attribute__((constructor)) static void start(void) {
    const char *text = getenv("SIMULATION_CHILD_SEED");
    if (!text) {
        abort();
    }
    seed = strtoull(text, NULL, 10);
    // A seed that hangs ends with its test.
    prctl(PR_SET_PDEATHSIG, SIGKILL);
}

// SplitMix64.
static uint64_t next(void) {
    uint64_t number = seed + ++drawn * 0x9e3779b97f4a7c15;
    number = (number ^ number >> 30) * 0xbf58476d1ce4e5b9;
    number = (number ^ number >> 27) * 0x94d049bb133111eb;
    return number ^ number >> 31;
}

ssize_t getrandom(void *buffer, size_t length, unsigned int flags) {
    (void)flags;
    for (size_t place = 0; place < length; place++) {
        ((uint8_t *)buffer)[place] = (uint8_t)next();
    }
    return (ssize_t)length;
}

// Real time stands still. It is far ahead of the kernel's, so a thread that waits with a timeout does not spin.
int clock_gettime(clockid_t clock, struct timespec *now) {
    (void)clock;
    *now = (struct timespec){.tv_sec = 1790000000};
    return 0;
}

int sched_getaffinity(pid_t process, size_t size, cpu_set_t *cores) {
    (void)process;
    memset(cores, 0, size);
    CPU_SET_S(0, size, cores);
    return 0;
}
