// Delays fsync and fdatasync in the program that preloads this library. See slow_disk.rs.
#define _GNU_SOURCE
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

// The milliseconds in the nearest file .fsync-delay at or above the open file. Without one, the environment decides.
static long delay_of(int file) {
    char link[64], path[PATH_MAX + 32], text[32] = {0};
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    ssize_t length = readlink(link, path, PATH_MAX);
    for (; length > 0; length = (char *)memrchr(path, '/', length) - path) {
        if (path[0] != '/') break;
        strcpy(path + length, "/.fsync-delay");
        int setting = open(path, O_RDONLY | O_CLOEXEC);
        if (setting < 0) continue;
        ssize_t got = read(setting, text, sizeof text - 1);
        close(setting);
        return got > 0 ? atol(text) : 0;
    }
    const char *initial = getenv("FSYNC_DELAY_MS");
    return initial ? atol(initial) : 0;
}

static long milliseconds(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1000 + now.tv_nsec / 1000000;
}

// The setting is read again while a call waits, so a test can end a long delay.
static int delayed(long call, int file) {
    long begun = milliseconds(), left;
    while ((left = delay_of(file) - (milliseconds() - begun)) > 0) usleep(1000 * (left < 50 ? left : 50));
    return syscall(call, file);
}

int fsync(int file) { return delayed(SYS_fsync, file); }
int fdatasync(int file) { return delayed(SYS_fdatasync, file); }
