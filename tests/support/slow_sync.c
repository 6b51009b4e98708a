/* Preloaded into a daemon, this library delays its syncs by the seconds that the file
 * $HOSTD_TEST_SYNC names. A negative number makes them fail. A waiting sync sees each change. */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static double delay_s(void) {
    char text[32] = "";
    const char *path = getenv("HOSTD_TEST_SYNC");
    int file = path ? open(path, O_RDONLY | O_CLOEXEC) : -1;
    if (file < 0) return 0;
    ssize_t length = read(file, text, sizeof text - 1);
    close(file);
    return length > 0 ? atof(text) : 0;
}

static int delayed(long call, int file) {
    for (double waited_s = 0; waited_s < delay_s(); waited_s += 0.05) usleep(50000);
    if (delay_s() >= 0) return syscall(call, file);
    errno = EIO;
    return -1;
}

int fsync(int file) { return delayed(SYS_fsync, file); }
int fdatasync(int file) { return delayed(SYS_fdatasync, file); }
int syncfs(int file) { return delayed(SYS_syncfs, file); }
