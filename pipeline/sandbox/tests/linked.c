/* Stands in for an ffmpeg with libraries of its own: linked FILE... Prints whether it can load a
 * plug-in, and whether it can read each file. */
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
    return 0;
}
#endif
