// With LD_PRELOAD, makes a process use PERCENT percent more CPU time for the same work.
//
// A further thread spins in proportion to the CPU time of the others. If the process is pinned to one core, they wait
// meanwhile, so its throughput and latency suffer too.

#include <pthread.h>
#include <signal.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

static double seconds(clockid_t clock) {
    struct timespec time;
    clock_gettime(clock, &time);
    return time.tv_sec + time.tv_nsec / 1e9;
}

static void *spin(void *) {
    for (;;) {
        // Long pauses would cause long stalls, which are easier to detect than an even slowdown.
        usleep(1000);

        double work = seconds(CLOCK_PROCESS_CPUTIME_ID) - seconds(CLOCK_THREAD_CPUTIME_ID);
        while (seconds(CLOCK_THREAD_CPUTIME_ID) < work * PERCENT / 100) {
        }
    }
}

[[gnu::constructor]] static void start() {
    // The thread inherits this mask, so that it receives none of the program's signals.
    sigset_t all, previous;
    sigfillset(&all);
    pthread_sigmask(SIG_SETMASK, &all, &previous);

    pthread_t thread;
    if (pthread_create(&thread, nullptr, spin, nullptr) != 0) {
        abort();
    }
    pthread_sigmask(SIG_SETMASK, &previous, nullptr);
}
