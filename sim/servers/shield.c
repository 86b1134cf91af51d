/* Sets Python's pending exception aside while libpq calls a function of libpq.py.
 *
 * psycopg2 uses libpq after it has raised an error, for example to close a connection that the server has refused.
 * Python code must not run in that state, and a callback of ctypes cannot restore it. */
#include <errno.h>

/* These are in Python's stable ABI. They are declared here, since its headers may not be installed. */
int PyGILState_Ensure(void);
void PyGILState_Release(int state);
void PyErr_Fetch(void **type, void **value, void **traceback);
void PyErr_Restore(void *type, void *value, void *traceback);

/* Each function has at most four integers or pointers as arguments, which x86-64 and ARM64 pass in registers. */
typedef long (*callback)(long, long, long, long);

static long call(callback function, long a, long b, long c, long d) {
    void *type, *value, *traceback;
    int state = PyGILState_Ensure();
    PyErr_Fetch(&type, &value, &traceback);
    long result = function(a, b, c, d);
    int error = errno;
    PyErr_Restore(type, value, traceback);
    PyGILState_Release(state);
    errno = error;
    return result;
}

#define SHIELD(name)          \
    callback callback_##name; \
    long shielded_##name(long a, long b, long c, long d) { return call(callback_##name, a, b, c, d); }

/* The calls that libpq makes for an open connection */
SHIELD(send)
SHIELD(recv)
SHIELD(poll)
SHIELD(close)
SHIELD(getenv)
