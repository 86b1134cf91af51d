/* Preloaded into a real server, so that its clocks, timers, pids, random bytes and the order of its processes follow
 * the simulation, and so that it stays off the real machine. lockstep.py is the other side of `struct shared` and
 * `struct notice`. */
#define _GNU_SOURCE
#undef _FORTIFY_SOURCE /* its headers would define `open64` themselves */
#include <dlfcn.h>
#include <endian.h>
#include <errno.h>
#include <fcntl.h>
#include <netdb.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <signal.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <sys/un.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

#define REAL(name) ((__typeof__(&name))dlsym(RTLD_NEXT, #name))
#define SECOND 1000000000LL
#define NEVER (-1)
#define WAKE SIGRTMAX
#define FIRST_PID 5000000 /* above every real pid */
#define PIDS_MAX (1 << 20)

struct shared {
    int64_t wall, monotonic; /* in ns */
    int64_t turn;            /* the real pid of the process that may run, or 0 for the first one that wakes */
    uint64_t random;
    int64_t newest_session;
    int64_t collecting; /* counts the first process's entries into and exits from `waitpid`, so it is odd inside */
    int64_t forks;
    int32_t real_pids[];
};

enum kind {
    TIMER,      /* send the process `target` the signal `name` at the monotonic time `value` */
    TCP_OPTION, /* set the option `name` on the connection of the session `target` */
    DIAL        /* the server has tried to reach another one */
};

struct notice {
    int64_t kind, target, name, value;
};

static struct shared before_start; /* an allocator reads the clock before `start` runs */
static volatile struct shared *shared = &before_start;
static int notices;
static int is_postgres;
static int is_server; /* and not a wrapper script, which ends with `exec` of the server */
static pid_t own_pid = FIRST_PID;
static char *own_folder;

static void on_wake(int number) {}

/* Files. Landlock needs neither root nor a namespace. These numbers are those of <linux/landlock.h>, which older
 * systems lack. */

enum { CREATE_RULESET = 444, ADD_RULE, RESTRICT_SELF };
#define PATH_BENEATH 1
#define CHANGES_OF_FILE (1 << 1 | 1 << 14)              /* writing and truncating */
#define CHANGES (CHANGES_OF_FILE | ((1 << 14) - (1 << 4))) /* also creating, removing and moving */

static void allow_changes(int ruleset, const char *path) {
    struct stat status;
    struct __attribute__((packed)) {
        uint64_t access;
        int32_t descriptor;
    } rule = {.descriptor = open(path, O_PATH)};
    if (rule.descriptor < 0) return;
    rule.access = !fstat(rule.descriptor, &status) && S_ISDIR(status.st_mode) ? CHANGES : CHANGES_OF_FILE;
    syscall(ADD_RULE, ruleset, PATH_BENEATH, &rule, 0);
    close(rule.descriptor);
}

/* Let the server and its children change only its own folder, and the paths in SIM_WRITABLE_0, SIM_WRITABLE_1, … */
static void protect_real_files(void) {
    uint64_t handled = CHANGES;
    int ruleset = syscall(CREATE_RULESET, &handled, sizeof handled, 0);
    if (ruleset < 0) return; /* it needs Linux 6.2 */
    allow_changes(ruleset, own_folder);
    for (int index = 0;; index++) {
        char name[32];
        snprintf(name, sizeof name, "SIM_WRITABLE_%d", index);
        if (!getenv(name)) break;
        allow_changes(ruleset, getenv(name));
    }
    prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0);
    syscall(RESTRICT_SELF, ruleset, 0);
    close(ruleset);
}

__attribute__((constructor)) static void start(void) {
    size_t size = sizeof *shared + PIDS_MAX * sizeof(int32_t);
    shared = mmap(NULL, size, PROT_READ | PROT_WRITE, MAP_SHARED, atoi(getenv("SIM_SHARED")), 0);
    notices = atoi(getenv("SIM_NOTICES"));
    signal(WAKE, on_wake);
    is_postgres = strstr(program_invocation_short_name, "postgres") != NULL;
    is_server = is_postgres || strstr(program_invocation_short_name, "-server");
    if (!is_server) return;
    shared->real_pids[0] = syscall(SYS_getpid);
    unsetenv("LD_PRELOAD");
    own_folder = strdup(getenv("SIM_FOLDER")); /* a server overwrites its environment with its title */
    protect_real_files();
}

static void notify(struct notice notice) {
    while (write(notices, &notice, sizeof notice) < 0 && errno == EINTR) {}
}

/* Clocks */

int clock_gettime(clockid_t clock, struct timespec *out) {
    int64_t ns = clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE ? shared->wall : shared->monotonic;
    *out = (struct timespec){ns / SECOND, ns % SECOND};
    return 0;
}

int gettimeofday(struct timeval *out, void *zone) {
    *out = (struct timeval){shared->wall / SECOND, shared->wall % SECOND / 1000};
    return 0;
}

time_t time(time_t *out) {
    time_t seconds = shared->wall / SECOND;
    if (out) *out = seconds;
    return seconds;
}

/* Timers and waits. None of them ends by real time. */

static void ask_for(int number, int64_t after_ns) {
    notify((struct notice){TIMER, syscall(SYS_getpid), number, after_ns < 0 ? NEVER : shared->monotonic + after_ns});
}

/* A commit may wake several sessions, which would race for the next lock. So each stops until it gets its turn.
 * The first process never stops, since it has to clean up even if the simulator was killed. */
static void wait_for_turn(void) {
    int64_t pid = syscall(SYS_getpid);
    __sync_bool_compare_and_swap(&shared->turn, 0, pid);
    if (shared->turn != pid && own_pid != FIRST_PID) raise(SIGSTOP);
}

static sigset_t mask_for_sleep(void) {
    sigset_t mask;
    sigprocmask(SIG_BLOCK, NULL, &mask);
    sigdelset(&mask, WAKE);
    return mask;
}

static int sleep_for(int64_t ns) {
    sigset_t mask = mask_for_sleep();
    ask_for(WAKE, ns);
    sigsuspend(&mask);
    wait_for_turn();
    return 0;
}

int epoll_wait(int poller, struct epoll_event *events, int size, int timeout_ms) {
    int count = epoll_pwait(poller, events, size, 0, NULL);
    if (count || !timeout_ms) return count;
    sigset_t mask = mask_for_sleep();
    ask_for(WAKE, timeout_ms * (SECOND / 1000));
    epoll_pwait(poller, events, size, -1, &mask);
    wait_for_turn();
    count = epoll_pwait(poller, events, size, 0, NULL);
    errno = EINTR; /* the caller then checks its deadline by the clock */
    return count ? count : -1;
}

int select(int count, fd_set *readers, fd_set *writers, fd_set *others, struct timeval *timeout) {
    if (count || !timeout) return REAL(select)(count, readers, writers, others, timeout);
    return sleep_for(timeout->tv_sec * SECOND + timeout->tv_usec * 1000);
}

int nanosleep(const struct timespec *length, struct timespec *left) {
    return sleep_for(length->tv_sec * SECOND + length->tv_nsec);
}

#ifndef __GLIBC__
typedef int __itimer_which_t;
#endif

int setitimer(__itimer_which_t which, const struct itimerval *timer, struct itimerval *old) {
    int64_t ns = timer->it_value.tv_sec * SECOND + timer->it_value.tv_usec * 1000;
    ask_for(SIGALRM, ns ? ns : NEVER);
    return 0;
}

/* TCP options. PostgreSQL would ignore `SET tcp_keepalives_idle` on a Unix socket, so the socket of a session poses as
 * one of TCP. PostgreSQL asks for its address once, just after it has accepted it. */

static int session_socket = -1;
static int64_t session;

#ifndef __GLIBC__
#define __SOCKADDR_ARG struct sockaddr *
#endif

int getsockname(int descriptor, __SOCKADDR_ARG out, socklen_t *size) {
    struct sockaddr_in *address;
    memcpy(&address, &out, sizeof address); /* glibc declares a union of pointers */
    if (syscall(SYS_getsockname, descriptor, address, size)) return -1;
    if (address->sin_family != AF_UNIX || !is_postgres) return 0;
    session_socket = descriptor;
    session = shared->newest_session;
    *address = (struct sockaddr_in){.sin_family = AF_INET};
    *size = sizeof *address;
    return 0;
}

int setsockopt(int descriptor, int level, int name, const void *value, socklen_t size) {
    if (descriptor != session_socket || level != IPPROTO_TCP)
        return REAL(setsockopt)(descriptor, level, name, value, size);
    notify((struct notice){TCP_OPTION, session, name, *(const int *)value});
    return 0;
}

/* PostgreSQL reads an option only to learn the default of Linux. */
int getsockopt(int descriptor, int level, int name, void *value, socklen_t *size) {
    if (descriptor != session_socket || level != IPPROTO_TCP)
        return REAL(getsockopt)(descriptor, level, name, value, size);
    *(int *)value = name == TCP_KEEPIDLE ? 7200 : name == TCP_KEEPINTVL ? 75 : name == TCP_KEEPCNT ? 9 : 0;
    return 0;
}

/* Connections that the server opens itself, as for dblink or replication. They would reach the real machine. */

#ifndef __GLIBC__
#define __CONST_SOCKADDR_ARG const struct sockaddr *
#endif

static int leads_to_server(int descriptor, const struct sockaddr_un *address, socklen_t size) {
    int type = 0;
    getsockopt(descriptor, SOL_SOCKET, SO_TYPE, &type, &(socklen_t){sizeof type});
    if (type != SOCK_STREAM) return 0; /* before version 15, PostgreSQL sends statistics to itself by UDP */
    if (address->sun_family != AF_UNIX) return 1;
    /* The C library's modules ask other Unix sockets for users. */
    return memmem(address, size, ".s.PGSQL.", 9) && strncmp(address->sun_path, own_folder, strlen(own_folder));
}

int connect(int descriptor, __CONST_SOCKADDR_ARG to, socklen_t size) {
    const struct sockaddr_un *address;
    memcpy(&address, &to, sizeof address);
    if (!is_server || !leads_to_server(descriptor, address, size)) return REAL(connect)(descriptor, to, size);
    notify((struct notice){DIAL});
    errno = ENETUNREACH;
    return -1;
}

int getaddrinfo(const char *host, const char *port, const struct addrinfo *hints, struct addrinfo **found) {
    struct addrinfo numeric = hints ? *hints : (struct addrinfo){0};
    if (!is_server || !host || !strcmp(host, "localhost") || numeric.ai_flags & AI_NUMERICHOST)
        return REAL(getaddrinfo)(host, port, hints, found);
    numeric.ai_flags |= AI_NUMERICHOST;
    int error = REAL(getaddrinfo)(host, port, &numeric, found);
    if (error) notify((struct notice){DIAL});
    return error;
}

/* Pids, which appear in replies and seed the generators of Redis */

pid_t getpid(void) { return own_pid; }

pid_t fork(void) {
    if (!is_server) return REAL(fork)();
    int index = 1 + __sync_fetch_and_add(&shared->forks, 1) % (PIDS_MAX - 1);
    pid_t child = REAL(fork)();
    if (child < 0) return child;
    shared->real_pids[index] = child ? child : syscall(SYS_getpid);
    if (child) return FIRST_PID + index;
    own_pid = FIRST_PID + index;
    wait_for_turn(); /* siblings that started together could meet at a spinlock, and sleep there */
    return 0;
}

static pid_t real_pid(pid_t pid) {
    int index = abs(pid) - FIRST_PID;
    if (index < 0 || index >= PIDS_MAX || !shared->real_pids[index]) return pid;
    return pid < 0 ? -shared->real_pids[index] : shared->real_pids[index];
}

int kill(pid_t pid, int number) { return syscall(SYS_kill, real_pid(pid), number); }

pid_t waitpid(pid_t pid, int *status, int options) {
    /* Linux shows a process as sleeping throughout this call, even while it works. */
    int is_work = is_server && own_pid == FIRST_PID && (options & WNOHANG);
    __sync_fetch_and_add(&shared->collecting, is_work);
    pid_t child = wait4(real_pid(pid), status, options, NULL);
    __sync_fetch_and_add(&shared->collecting, is_work);
    for (int64_t number = shared->forks - 1; child > 0 && number >= 0; number--) {
        int index = 1 + number % (PIDS_MAX - 1);
        if (__sync_bool_compare_and_swap(&shared->real_pids[index], child, 0)) return FIRST_PID + index;
    }
    return child;
}

/* CPU time and resident memory read as 0. Redis reports them in INFO, whose length would differ between runs. */

int getrusage(int who, struct rusage *usage) {
    memset(usage, 0, sizeof *usage);
    return 0;
}

int open64(const char *path, int flags, ...) {
    va_list rest;
    va_start(rest, flags);
    mode_t mode = flags & O_CREAT || (flags & O_TMPFILE) == O_TMPFILE ? va_arg(rest, mode_t) : 0;
    va_end(rest);
    return syscall(SYS_openat, AT_FDCWD, strcmp(path, "/proc/self/stat") ? path : "/dev/null", flags, mode);
}

/* Random bytes, by SplitMix64. PostgreSQL asks OpenSSL for them, and Redis reads /dev/urandom. */

int RAND_bytes(unsigned char *out, int count) {
    while (count--) {
        uint64_t bits = __sync_add_and_fetch(&shared->random, 0x9e3779b97f4a7c15);
        bits = (bits ^ bits >> 30) * 0xbf58476d1ce4e5b9;
        bits = (bits ^ bits >> 27) * 0x94d049bb133111eb;
        *out++ = bits >> 56;
    }
    return 1;
}

FILE *fopen64(const char *path, const char *mode) {
    static unsigned char bytes[256];
    if (strcmp(path, "/dev/urandom")) return REAL(fopen64)(path, mode);
    RAND_bytes(bytes, sizeof bytes);
    return fmemopen(bytes, sizeof bytes, "r");
}

/* The extension uuid-ossp uses libuuid, which would mix in the real thread id and MAC address. See RFC 9562. */

void uuid_generate_random(unsigned char *out) {
    RAND_bytes(out, 16);
    out[6] = 0x40 | (out[6] & 0x0f); /* the version */
    out[8] = 0x80 | (out[8] & 0x3f); /* the variant */
}

void uuid_generate_time(unsigned char *out) {
    uint64_t ticks = shared->wall / 100 + 0x01b21dd213814000; /* since 15 October 1582 */
    uint64_t fields = htobe64(ticks << 32 | (ticks >> 32 & 0xffff) << 16 | 0x1000 | ticks >> 48);
    uuid_generate_random(out);
    memcpy(out, &fields, sizeof fields);
}
