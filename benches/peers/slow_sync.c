// A library for LD_PRELOAD that makes each sync of a file take 2 ms longer, as on a disk behind a network.

#include <sys/syscall.h>
#include <unistd.h>

static int slowly(long call, int file) {
    usleep(2000);
    return (int) syscall(call, file);
}

int fsync(int file) {
    return slowly(SYS_fsync, file);
}

int fdatasync(int file) {
    return slowly(SYS_fdatasync, file);
}
