// Preloaded into a node, this holds its syncs while the file STALL_FILE exists. Each held sync adds
// a byte to that file.
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static void wait_for_disk(void) {
    const char *path = getenv("STALL_FILE");
    int file = path ? open(path, O_WRONLY | O_APPEND) : -1;
    if (file < 0) {
        return;
    }
    if (write(file, ".", 1) != 1) {
        abort();
    }
    close(file);
    while (access(path, F_OK) == 0) {
        usleep(20000);
    }
}

int fsync(int file) {
    wait_for_disk();
    return syscall(SYS_fsync, file);
}

int fdatasync(int file) {
    wait_for_disk();
    return syscall(SYS_fdatasync, file);
}
