/* Stands in for an exploited program. It tries each file and each ADDRESS:PORT in a list, prints
 * those that it reaches, and fails. ffmpeg's last error is the reason of a failed job. */
#include <arpa/inet.h>
#include <fcntl.h>
#include <stdio.h>
#include <unistd.h>

static int reaches(const char *target) {
    char host[16];
    unsigned short port;
    if (sscanf(target, "%15[0-9.]:%hu", host, &port) != 2) return open(target, O_RDONLY) >= 0;
    struct sockaddr_in address = {AF_INET, htons(port), {inet_addr(host)}, {0}};
    int connection = socket(AF_INET, SOCK_STREAM, 0);
    return connect(connection, (struct sockaddr *)&address, sizeof address) == 0;
}

int main(void) {
    FILE *list = fopen("/usr/local/share/hostile/targets", "r");
    if (!list) return 2;
    char target[256];
    fputs("[error] reached [", stderr);
    while (fscanf(list, "%255s", target) == 1) {
        if (reaches(target)) fprintf(stderr, " %s", target);
    }
    fputs(" ]\n", stderr);
    return 1;
}
