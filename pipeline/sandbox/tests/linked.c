/* Stands in for an ffmpeg with libraries of its own: linked FILE... Prints whether it can load a
 * plug-in, whether it can read each file, and how many inherited directories it can list. */
#include <dlfcn.h>
#include <fcntl.h>
#include <stdio.h>
#include <sys/syscall.h>
#include <unistd.h>

#ifdef LIBRARY
int load_plugin(void) { return dlopen("libplugin.so.1", RTLD_NOW) != NULL; }
#else
int load_plugin(void);

int main(int argc, char **argv) {
    printf("%d", load_plugin());
    // This is how musl opens a file.
    for (int index = 1; index < argc; index++)
        printf(" %d", syscall(SYS_open, argv[index], O_RDONLY) >= 0);

    int listed = 0;
    char entries[4096];
    for (int descriptor = 3; descriptor < 1024; descriptor++)
        listed += syscall(SYS_getdents64, descriptor, entries, sizeof entries) > 0;
    printf(" %d", listed);
    return 0;
}
#endif
