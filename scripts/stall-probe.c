/* Preloaded by scripts/stalls. Records the most CPU time that a server's main thread uses between two epoll_wait calls.
 *
 * The file $STALL_FILE holds that time in nanoseconds. The script reads and resets it while the server runs. */
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <time.h>
#include <unistd.h>

/* Null on all threads except the main thread, which runs the constructor. */
static __thread volatile int64_t *longest_ns;
static __thread int64_t woke_at_ns;

__attribute__((constructor)) static void map_result(void) {
    int file = open(getenv("STALL_FILE"), O_RDWR);
    longest_ns = mmap(NULL, sizeof *longest_ns, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    if (longest_ns == MAP_FAILED) abort();
    close(file);
}

static int64_t cpu_ns(void) {
    struct timespec time;
    clock_gettime(CLOCK_THREAD_CPUTIME_ID, &time);
    return time.tv_sec * INT64_C(1000000000) + time.tv_nsec;
}

int epoll_wait(int epoll, struct epoll_event *events, int capacity, int timeout_ms) {
    int64_t iteration_ns = cpu_ns() - woke_at_ns;
    if (longest_ns && iteration_ns > *longest_ns) *longest_ns = iteration_ns;
    int count = epoll_pwait(epoll, events, capacity, timeout_ms, NULL);
    woke_at_ns = cpu_ns();
    return count;
}
