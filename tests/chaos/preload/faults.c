/*
 * Faults of clock, disk and network, by LD_PRELOAD. Power cuts are in tests/helpers/lossy.c.
 *
 *   VP_CLOCK=FILE  8 bytes: a signed offset in seconds, which is added to CLOCK_REALTIME and may
 *                  change at any time
 *   VP_VIA="A=B …" connections to a coordinator at IPv4 address A go to B instead, which is a proxy
 *
 * Syncs take as long as on a good disk, because here the disks are memory.
 */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <dlfcn.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <sys/types.h>
#include <time.h>
#include <unistd.h>

#define SYNC_US 2000
/* As vp_proto::COORDINATOR_PORT. */
#define COORDINATOR_PORT 7400

static int (*real_fsync)(int), (*real_fdatasync)(int), (*real_clock)(clockid_t, struct timespec *);
static int (*real_connect)(int, const struct sockaddr *, socklen_t);
static const char *via;
static volatile const int64_t *offset;

__attribute__((constructor)) static void begin(void) {
    real_fsync = dlsym(RTLD_NEXT, "fsync");
    real_fdatasync = dlsym(RTLD_NEXT, "fdatasync");
    real_clock = dlsym(RTLD_NEXT, "clock_gettime");
    real_connect = dlsym(RTLD_NEXT, "connect");
    via = getenv("VP_VIA");
    const char *clock = getenv("VP_CLOCK");
    int fd = clock ? open(clock, O_RDONLY | O_CLOEXEC) : -1;
    if (fd >= 0) {
        void *page = mmap(NULL, 8, PROT_READ, MAP_SHARED, fd, 0);
        if (page != MAP_FAILED) offset = page;
        close(fd);
    }
}

int fsync(int fd) {
    usleep(SYNC_US);
    return real_fsync(fd);
}

int fdatasync(int fd) {
    usleep(SYNC_US);
    return real_fdatasync(fd);
}

int clock_gettime(clockid_t which, struct timespec *time) {
    int outcome = real_clock(which, time);
    if (outcome == 0 && offset && which == CLOCK_REALTIME) time->tv_sec += *offset;
    return outcome;
}

/* The proxy for connections to `to`, or 0. */
static in_addr_t proxy(in_addr_t to) {
    char from[INET_ADDRSTRLEN], instead[INET_ADDRSTRLEN];
    int used = 0;
    for (const char *pair = via;
         pair && sscanf(pair, " %15[0-9.]=%15[0-9.]%n", from, instead, &used) == 2;
         pair += used)
        if (inet_addr(from) == to) return inet_addr(instead);
    return 0;
}

int connect(int fd, const struct sockaddr *to, socklen_t length) {
    struct sockaddr_in there;
    if (!via || length < sizeof there || to->sa_family != AF_INET)
        return real_connect(fd, to, length);
    memcpy(&there, to, sizeof there);
    in_addr_t instead =
        there.sin_port == htons(COORDINATOR_PORT) ? proxy(there.sin_addr.s_addr) : 0;
    if (instead) there.sin_addr.s_addr = instead;
    return real_connect(fd, (struct sockaddr *)&there, sizeof there);
}
