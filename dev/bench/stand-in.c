// Takes the place of ffmpeg as PREFIX/bin/ffmpeg. KEY is a hash of its arguments and of `input`.
//
// Compiled with -DREAL='"PATH"', it runs that ffmpeg. Then it copies the outputs to
// PREFIX/lib/KEY/, and writes the seconds and the size of the input into PREFIX/lib/KEY.run.
// Otherwise it copies those outputs back, and takes as many seconds as PREFIX/lib/KEY.run says.
// This works in the sandbox.

#include <dirent.h>
#include <errno.h>
#include <libgen.h>
#include <signal.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

#define PATH_BYTES 4096
#define INPUT "input"

static char buffer[1 << 16];

static void need(int holds, const char *what) {
    if (holds) return;
    fprintf(stderr, "[error] the stand-in for ffmpeg: %s: %s\n", what, strerror(errno));
    exit(1);
}

static double now_s(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec + now.tv_nsec / 1e9;
}

// FNV-1a.
static uint64_t mix(uint64_t hash, const char *bytes, size_t count) {
    while (count--) hash = (hash ^ (unsigned char)*bytes++) * 0x100000001b3;
    return hash;
}

static FILE *open_file(const char *start, const char *middle, const char *end, const char *mode) {
    char path[2 * PATH_BYTES];
    snprintf(path, sizeof path, "%s%s%s", start, middle, end);
    FILE *file = fopen(path, mode);
    need(file != NULL, path);
    return file;
}

static void copy_outputs(const char *from, const char *to) {
    DIR *directory = opendir(from);
    need(directory != NULL, from);
    for (struct dirent *entry; (entry = readdir(directory));) {
        const char *name = entry->d_name;
        if (name[0] == '.' || !strcmp(name, INPUT)) continue;
        FILE *source = open_file(from, "/", name, "r"), *target = open_file(to, "/", name, "w");
        for (size_t count; (count = fread(buffer, 1, sizeof buffer, source));)
            need(fwrite(buffer, 1, count, target) == count, name);
        need(!fclose(source) && !fclose(target), name);
    }
}

int main(int count, char **words) {
    double begun_s = now_s();
    uint64_t hash = 0xcbf29ce484222325;
    for (int at = 1; at < count; at++) hash = mix(hash, words[at], strlen(words[at]) + 1);
    FILE *input = open_file(INPUT, "", "", "r");
    for (size_t bytes; (bytes = fread(buffer, 1, sizeof buffer, input));)
        hash = mix(hash, buffer, bytes);
    char kept[PATH_BYTES];
    const char *prefix = dirname(dirname(strdup(words[0])));
    snprintf(kept, sizeof kept, "%s/lib/%016llx", prefix, (unsigned long long)hash);
#ifdef REAL
    begun_s = now_s();
    pid_t child = fork();
    if (child == 0) {
        prctl(PR_SET_PDEATHSIG, SIGKILL);
        execv(REAL, words);
        need(0, REAL);
    }
    int status;
    need(child > 0 && waitpid(child, &status, 0) == child, "fork");
    if (status) return 1;
    FILE *run = open_file(kept, ".run", "", "w");
    fprintf(run, "%f %ld\n", now_s() - begun_s, ftell(input));
    need(!fclose(run) && !mkdir(kept, 0755), kept);
    copy_outputs(".", kept);
#else
    double end_s;
    need(fscanf(open_file(kept, ".run", "", "r"), "%lf", &end_s) == 1, kept);
    copy_outputs(kept, ".");
    end_s += begun_s;
    // A process that neither computes nor reports progress would count as hung.
    for (int frame = 1; now_s() + 10 < end_s; frame++) {
        printf("frame=%d\n", frame);
        fflush(stdout);
        sleep(10);
    }
    struct timespec end = {(time_t)end_s, (long)((end_s - (time_t)end_s) * 1e9)};
    while (clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &end, NULL) == EINTR) {}
#endif
    return 0;
}
