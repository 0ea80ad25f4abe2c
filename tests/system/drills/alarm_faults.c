// Faults for alarms.py, loaded into a node by LD_PRELOAD. The file in $FAULTS has their state.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/futex.h>
#include <netinet/in.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static volatile struct {
    int64_t wall_seconds;   // added to the time of day
    int64_t steady_seconds; // added to the monotonic clock
    int64_t sync_ms;        // added to each sync; below 0 syncs fail
    int64_t blocked_port;   // connections to this IPv4 port fail
} none, *faults = &none;

__attribute__((constructor)) static void map_faults(void) {
    faults = mmap(NULL, sizeof none, PROT_READ, MAP_SHARED, open(getenv("FAULTS"), O_RDONLY), 0);
}

#define REAL(name) \
    static __typeof__(name) *real; \
    if (!real) real = dlsym(RTLD_NEXT, #name)

int fdatasync(int file) {
    REAL(fdatasync);
    for (int64_t waited = 0; waited < faults->sync_ms; waited += 10) usleep(10000);
    if (faults->sync_ms >= 0) return real(file);
    errno = EIO;
    return -1;
}

int connect(int socket, const struct sockaddr *address, socklen_t length) {
    REAL(connect);
    int port = address->sa_family == AF_INET ? ntohs(((const struct sockaddr_in *)address)->sin_port) : 0;
    if (port == 0 || port != faults->blocked_port) return real(socket, address, length);
    errno = EHOSTUNREACH;
    return -1;
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    REAL(clock_gettime);
    int result = real(clock, time);
    if (clock == CLOCK_REALTIME) time->tv_sec += faults->wall_seconds;
    if (clock == CLOCK_MONOTONIC) time->tv_sec += faults->steady_seconds;
    return result;
}

// Rust waits until a time of the monotonic clock. The kernel needs that time by its own clock.
long syscall(long number, ...) {
    REAL(syscall);
    long a[6];
    va_list arguments;
    va_start(arguments, number);
    for (int i = 0; i < 6; i++) a[i] = va_arg(arguments, long);
    va_end(arguments);
    struct timespec until;
    if (number == SYS_futex && (int)a[1] == FUTEX_WAIT_BITSET_PRIVATE && a[3]) {
        until = *(struct timespec *)a[3];
        until.tv_sec -= faults->steady_seconds;
        if (until.tv_sec < 0) until.tv_sec = 0;
        a[3] = (long)&until;
    }
    return real(number, a[0], a[1], a[2], a[3], a[4], a[5]);
}
