/* Makes system calls on the files in FENCEGATE_FOLDER fail. Tests load this library with LD_PRELOAD. They
 * choose the fault by the first byte of the file that FENCEGATE_SHIM names:
 *   S  each fsync fails with EIO
 *   s  one fsync fails with EIO, and the next ones succeed
 *   L  each fsync fails with EIO, and all that was written since the last successful fsync is lost
 *   K  nothing fails, and each successful fsync saves a copy of the file's content for O
 *   O  one fsync fails with EIO, and the file has the content that K saved
 *   R  one fsync fails with EIO, and the content that was durable before is lost, too
 *   P  "P SEED SKIP": after SKIP successful fsyncs, the power fails during the next one. Each page that was
 *      written since the last successful fsync has its old or its new content, at random
 *   M  one fsync succeeds, and then the folder is renamed: its name ends with ".away"
 *   W  each write fails with EIO
 *   F  each write and each growth of a file fails with ENOSPC
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static bool used;

/* The content of each file at its last successful fsync (bytes), and the copy that K saved (kept). */
static struct durable { ino_t inode; size_t len, kept_len; char *bytes, *kept; } files[64];

static bool is_in_folder(int fd) {
    char link[64], path[4096];
    const char *folder = getenv("FENCEGATE_FOLDER");
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    ssize_t len = readlink(link, path, sizeof path - 1);
    if (len < 0 || !folder) return false;
    path[len] = 0;
    return !strncmp(path, folder, strlen(folder));
}

static char fault_text[64];

static char read_fault() {
    char byte = 0;
    int fd = syscall(SYS_open, getenv("FENCEGATE_SHIM"), O_RDONLY | O_CLOEXEC);
    if (fd >= 0) {
        char text[64] = {};
        if (syscall(SYS_read, fd, text, sizeof text - 1) > 0) byte = text[0];
        if (byte == 'P') memcpy(fault_text, text, sizeof text);
        syscall(SYS_close, fd);
    }
    return byte;
}

static struct durable *find_file(int fd, size_t *len) {
    struct stat st;
    if (fstat(fd, &st) || !S_ISREG(st.st_mode)) return nullptr;
    /* Such a file can't be copied. Its fsync can fail, but it loses nothing. */
    if ((fcntl(fd, F_GETFL) & O_ACCMODE) == O_WRONLY) return nullptr;
    *len = st.st_size;
    for (int i = 0; i < 64; i++) {
        if (!files[i].inode) files[i].inode = st.st_ino;
        if (files[i].inode == st.st_ino) return &files[i];
    }
    abort();
}

static void remember(int fd) {
    size_t len;
    struct durable *file = find_file(fd, &len);
    if (!file) return;
    file->bytes = realloc(file->bytes, len + 1);
    file->len = len;
    if (syscall(SYS_pread64, fd, file->bytes, len, 0) != (long)len) abort();
}

static void keep(int fd) {
    size_t len;
    struct durable *file = find_file(fd, &len);
    if (!file) return;
    file->kept = realloc(file->kept, file->len + 1);
    file->kept_len = file->len;
    memcpy(file->kept, file->bytes, file->len);
}

static void restore_kept(int fd) {
    size_t len;
    struct durable *file = find_file(fd, &len);
    if (!file || !file->kept) return;
    if (syscall(SYS_ftruncate, fd, file->kept_len)) abort();
    if (syscall(SYS_pwrite64, fd, file->kept, file->kept_len, 0) != (long)file->kept_len) abort();
}

static void lose_writes(int fd, bool durable_too) {
    size_t len;
    struct durable *file = find_file(fd, &len);
    if (!file || !file->bytes) return;
    if (durable_too) memset(file->bytes + 4096, 0, file->len - 4096);
    if (syscall(SYS_ftruncate, fd, file->len)) abort();
    if (syscall(SYS_pwrite64, fd, file->bytes, file->len, 0) != (long)file->len) abort();
}

/* The power fails while the disk has written only some of the pages. */
[[noreturn]] static void cut_power(int fd, unsigned long seed) {
    size_t len;
    struct durable *file = find_file(fd, &len);
    if (file) {
        size_t old = file->bytes ? file->len : 0;
        for (size_t at = 0; at < old; at += 4096) {
            seed = seed * 6364136223846793005ul + 1442695040888963407ul;
            if (seed >> 63) continue;
            size_t part = old - at < 4096 ? old - at : 4096;
            if (syscall(SYS_pwrite64, fd, file->bytes + at, part, at) != (long)part) abort();
        }
        if (seed & (1ul << 62) && syscall(SYS_ftruncate, fd, old)) abort();
    }
    syscall(SYS_kill, getpid(), SIGKILL);
    for (;;) pause();
}

static void rename_folder() {
    char away[4096];
    const char *folder = getenv("FENCEGATE_FOLDER");
    snprintf(away, sizeof away, "%s.away", folder);
    if (rename(folder, away)) abort();
}

static unsigned long synced;

static int sync_call(long number, int fd) {
    if (!is_in_folder(fd)) return syscall(number, fd);
    pthread_mutex_lock(&lock);
    char what = read_fault();
    bool once = what == 's' || what == 'R' || what == 'O' || what == 'M';
    bool now = what == 'S' || what == 'L' || (once && !used);
    bool fails = now && what != 'M';
    used = once && (used || now);
    int result = -1;
    unsigned long seed = 0, skip = 0;
    bool counts = what == 'P' && sscanf(fault_text, "P %lu %lu", &seed, &skip) == 2;
    if (counts && synced++ >= skip) cut_power(fd, seed);
    if (what != 'P') synced = 0;
    if (!fails) {
        result = syscall(number, fd);
        if (!result) remember(fd);
        if (!result && what == 'K') keep(fd);
        if (now) rename_folder();
    } else if (what == 'O') {
        restore_kept(fd);
    } else if (what == 'L' || what == 'R') {
        lose_writes(fd, what == 'R');
    }
    pthread_mutex_unlock(&lock);
    if (fails) errno = EIO;
    return result;
}

int fsync(int fd) { return sync_call(SYS_fsync, fd); }
int fdatasync(int fd) { return sync_call(SYS_fdatasync, fd); }

ssize_t pwrite64(int fd, const void *bytes, size_t len, off64_t at) {
    char what = is_in_folder(fd) ? read_fault() : 0;
    if (what == 'W') { errno = EIO; return -1; }
    if (what == 'F') { errno = ENOSPC; return -1; }
    return syscall(SYS_pwrite64, fd, bytes, len, at);
}
ssize_t pwrite(int fd, const void *bytes, size_t len, off_t at) { return pwrite64(fd, bytes, len, at); }

int ftruncate64(int fd, off64_t len) {
    struct stat st;
    bool is_full = is_in_folder(fd) && read_fault() == 'F';
    if (is_full && !fstat(fd, &st) && len > st.st_size) { errno = ENOSPC; return -1; }
    return syscall(SYS_ftruncate, fd, len);
}
int ftruncate(int fd, off_t len) { return ftruncate64(fd, len); }
