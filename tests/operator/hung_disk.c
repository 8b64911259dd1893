// Loaded with LD_PRELOAD, this blocks every sync for as long as the file that HUNG_DISK names exists.
// The fault `fsync_delay` would hold up only the Raft log, and would end with the process.
#define _GNU_SOURCE
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

#define POLL_MICROSECONDS 50000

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
