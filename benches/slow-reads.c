// A disk with slow reads and a cold page cache, which benches/cold_writes.py loads into a node by LD_PRELOAD.

#define _GNU_SOURCE
#include <err.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

// The contents of the file in $SLOW_READS, which all nodes and the benchmark share.
static struct {
    _Atomic uint64_t delay_us;
    _Atomic uint64_t reads;
} *disk;

// A direct-mapped table of the reads that were delayed. Repeating such a read is free, as it is with a real page cache.
#define SLOTS 65521
static _Atomic uint64_t recent_reads[SLOTS];

__attribute__((constructor)) static void install(void) {
    disk = mmap(NULL, sizeof *disk, PROT_READ | PROT_WRITE, MAP_SHARED, open(getenv("SLOW_READS"), O_RDWR), 0);
    if (disk == MAP_FAILED) err(1, "cannot map $SLOW_READS");

    // A node probes the page cache with preadv2. That call bypasses libc, so a seccomp filter makes every probe miss.
    struct sock_filter filter[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_preadv2, 0, 1),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ERRNO | EAGAIN),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
    };
    struct sock_fprog program = {sizeof filter / sizeof *filter, filter};
    if (prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) || prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &program))
        err(1, "cannot install the seccomp filter");
}

ssize_t pread64(int file, void *buffer, size_t length, off64_t offset) {
    struct stat status;
    if (disk->delay_us && fstat(file, &status) == 0) {
        uint64_t block = (uint64_t)status.st_ino << 32 ^ offset;
        if (recent_reads[block % SLOTS] != block) {
            disk->reads++;
            usleep(disk->delay_us);
            recent_reads[block % SLOTS] = block;
        }
    }
    return syscall(SYS_pread64, file, buffer, length, offset);
}
