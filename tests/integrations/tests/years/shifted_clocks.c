// Preloaded into a node, this adds seconds to its clocks. The file SHIFT_FILE has two native 64-bit
// numbers: one for the wall clock, and one for the monotonic clock.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <linux/futex.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

struct shift {
    int64_t wall_s;
    int64_t monotonic_s;
};

static const struct shift no_shift;
static const volatile struct shift *shift = &no_shift;
static long (*real_syscall)(long, ...);

__attribute__((constructor)) static void map_shift(void) {
    const char *path = getenv("SHIFT_FILE");
    int file = path ? open(path, O_RDONLY) : -1;
    if (file < 0) {
        abort();
    }
    shift = mmap(NULL, sizeof no_shift, PROT_READ, MAP_SHARED, file, 0);
    close(file);
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    int failed = (int)syscall(SYS_clock_gettime, clock, now);
    if (clock == CLOCK_REALTIME) {
        now->tv_sec += shift->wall_s;
    } else if (clock == CLOCK_MONOTONIC) {
        now->tv_sec += shift->monotonic_s;
    }
    return failed;
}

// Rust's threads sleep until a time of the monotonic clock, which the kernel knows without the shift.
long syscall(long number, ...) {
    long words[6];
    va_list arguments;
    va_start(arguments, number);
    for (int place = 0; place < 6; place++) {
        words[place] = va_arg(arguments, long);
    }
    va_end(arguments);

    struct timespec deadline;
    if (number == SYS_futex && words[1] == FUTEX_WAIT_BITSET_PRIVATE && words[3] != 0) {
        deadline = *(const struct timespec *)words[3];
        deadline.tv_sec -= shift->monotonic_s;
        if (deadline.tv_sec < 0) {
            deadline.tv_sec = 0;
        }
        words[3] = (long)&deadline;
    }
    if (!real_syscall) {
        real_syscall = dlsym(RTLD_NEXT, "syscall");
    }
    return real_syscall(number, words[0], words[1], words[2], words[3], words[4], words[5]);
}
