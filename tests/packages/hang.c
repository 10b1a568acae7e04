// Preloaded into a daemon, this makes a thread hang when it next waits for input, if one of these files exists:
//   /run/deadlock-THREAD   it takes a lock twice
//   /run/disk-THREAD       it sleeps uninterruptibly for 30 s, as it would on a hanging disk
#define _GNU_SOURCE
#include <dlfcn.h>
#include <poll.h>
#include <pthread.h>
#include <stdio.h>
#include <sys/epoll.h>
#include <sys/prctl.h>
#include <unistd.h>

static int is_asked(const char *fault)
{
    char thread[16] = "", path[64];
    prctl(PR_GET_NAME, thread);
    snprintf(path, sizeof path, "/run/%s-%s", fault, thread);
    return unlink(path) == 0;
}

static void hang_if_asked(void)
{
    static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
    if (is_asked("deadlock")) {
        pthread_mutex_lock(&lock);
        pthread_mutex_lock(&lock);
    }
    // The parent waits until the child has exited.
    if (is_asked("disk") && vfork() == 0) {
        sleep(30);
        _exit(0);
    }
}

int poll(struct pollfd *fds, nfds_t count, int timeout)
{
    hang_if_asked();
    return ((typeof(poll) *)dlsym(RTLD_NEXT, "poll"))(fds, count, timeout);
}

int epoll_pwait2(int epoll, struct epoll_event *events, int room, const struct timespec *timeout, const sigset_t *mask)
{
    hang_if_asked();
    return ((typeof(epoll_pwait2) *)dlsym(RTLD_NEXT, "epoll_pwait2"))(epoll, events, room, timeout, mask);
}

int epoll_wait(int epoll, struct epoll_event *events, int room, int timeout)
{
    hang_if_asked();
    return ((typeof(epoll_wait) *)dlsym(RTLD_NEXT, "epoll_wait"))(epoll, events, room, timeout);
}
