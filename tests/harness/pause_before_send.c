// Holds a thread of the gate between its check of the ownership and its send. With the marks in etcd, the gate asks
// for the length of the socket's queue there, before the first fenced write of a connection.
//
// If the file `pause` is in the working folder, it becomes `paused`, and the thread waits until that is gone.

#include <asm/ioctls.h>
#include <stdio.h>
#include <sys/syscall.h>
#include <unistd.h>

int ioctl(int file, unsigned long request, void *argument) {
    if (request == TIOCOUTQ && rename("pause", "paused") == 0) {
        while (access("paused", F_OK) == 0) {
            usleep(10000);
        }
    }
    return syscall(SYS_ioctl, file, request, argument);
}
