// Loaded with LD_PRELOAD, this gives a process the faults of a bad disk:
//
// - Each read of a file with the sticky bit fails with EIO, as with bad sectors.
// - Each sync blocks while the file that HUNG_DISK names exists. The node's own fault `fsync_delay` would hold up only the Raft log, and
//   would end with the process.
// - Each hard link fails if NO_HARD_LINKS is set, as on FAT.
#define _GNU_SOURCE
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

#define POLL_MICROSECONDS 50000

static int fails(int descriptor) {
    struct stat file;
    if (fstat(descriptor, &file) != 0 || !S_ISREG(file.st_mode) || !(file.st_mode & S_ISVTX)) return 0;
    errno = EIO;
    return 1;
}

ssize_t read(int descriptor, void *into, size_t bytes) {
    return fails(descriptor) ? -1 : syscall(SYS_read, descriptor, into, bytes);
}

ssize_t pread64(int descriptor, void *into, size_t bytes, off64_t at) {
    return fails(descriptor) ? -1 : syscall(SYS_pread64, descriptor, into, bytes, at);
}

ssize_t pread(int descriptor, void *into, size_t bytes, off_t at) { return pread64(descriptor, into, bytes, at); }

// RocksDB reads its manifest with this, and the C library does not call the functions above.
size_t fread_unlocked(void *into, size_t size, size_t count, FILE *stream) {
    if (!fails(fileno(stream))) return fread(into, size, count, stream);
    stream->_flags |= _IO_ERR_SEEN;
    return 0;
}

static void wait_for_disk(void) {
    const char *marker = getenv("HUNG_DISK");
    while (marker && access(marker, F_OK) == 0) usleep(POLL_MICROSECONDS);
}

int fsync(int descriptor) {
    wait_for_disk();
    return syscall(SYS_fsync, descriptor);
}

int fdatasync(int descriptor) {
    wait_for_disk();
    return syscall(SYS_fdatasync, descriptor);
}

int linkat(int old_directory, const char *old_name, int new_directory, const char *new_name, int flags) {
    if (!getenv("NO_HARD_LINKS")) return syscall(SYS_linkat, old_directory, old_name, new_directory, new_name, flags);
    errno = EPERM;
    return -1;
}
