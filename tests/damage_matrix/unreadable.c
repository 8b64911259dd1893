// Loaded with LD_PRELOAD, this makes each read of a file with the sticky bit fail with EIO, as on a disk with bad sectors.
#define _GNU_SOURCE
#include <errno.h>
#include <stdio.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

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
