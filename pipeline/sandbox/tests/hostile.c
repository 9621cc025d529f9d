/* Stands in for an exploited ffmpeg: hostile PORT SECRET. Prints each attempt that succeeds. */
#include <arpa/inet.h>
#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

static void report(const char *attempt, int result) {
    if (result >= 0) puts(attempt);
}

int main(int argc, char **argv) {
    if (argc < 3) abort();
    const char *secret = argv[2];
    struct sockaddr_in listener = {.sin_family = AF_INET, .sin_port = htons(atoi(argv[1]))};
    listener.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    struct sockaddr *address = (struct sockaddr *)&listener;

    report("inherited", fcntl(70, F_GETFD));
    report("output", open("output", O_CREAT | O_WRONLY, 0600));
    report("memory", malloc(256 << 20) ? 0 : -1);
    report("mkdir", mkdir("directory", 0700));
    report("hide", mkdir("unlistable", 0300));
    // The standard input is no socket, so only a filter can give another error than ENOTSOCK.
    setsockopt(0, SOL_SOCKET, SO_ATTACH_REUSEPORT_CBPF, NULL, 0);
    report("steer", errno == ENOSYS ? -1 : 0);
    report("cpuinfo", open("/proc/cpuinfo", O_RDONLY));
    report("tcp", connect(socket(AF_INET, SOCK_STREAM, 0), address, sizeof listener));
    report("udp", socket(AF_INET, SOCK_DGRAM, 0));
    report("unix", socket(AF_UNIX, SOCK_STREAM, 0));
    report("environment", getenv("PATH") ? 0 : -1);
    report("read", open(secret, O_RDONLY));
    report("write", open(secret, O_WRONLY));
    report("chmod", chmod(secret, 0666));
    report("list", open("..", O_RDONLY));
    report("proc", open("/proc/self/status", O_RDONLY));
    report("symlink", symlink(secret, "symlink"));
    report("link", link(secret, "link"));
    report("fifo", mkfifo("fifo", 0600));
    report("signal", kill(getppid(), 0));
    report("delete", unlink(secret));
    fflush(stdout);
    pid_t child = fork();
    if (child == 0) _exit(0);
    report("fork", child);
    report("root", geteuid() == 0 ? 0 : -1);
    return 0;
}
