// This library is preloaded into OpenSMTPD, which has no setting for its retry intervals. From the Unix time START, it
// makes the clock and the timers run SCALE times as fast. Both macros are defined at compile time, so that all of the
// server's processes agree on the time.
//
// Unlike libfaketime, it does not shorten the timeouts of sockets, because the receiver replies in real time.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <stdint.h>
#include <sys/time.h>
#include <time.h>

#define USEC_PER_SEC INT64_C(1000000)

struct event; // defined by libevent

static int64_t microseconds(const struct timeval *tv)
{
	return tv->tv_sec * USEC_PER_SEC + tv->tv_usec;
}

time_t time(time_t *result)
{
	struct timeval now;
	gettimeofday(&now, NULL);

	int64_t elapsed = microseconds(&now) - START * USEC_PER_SEC;
	time_t scaled = START + elapsed * SCALE / USEC_PER_SEC;
	if (result)
		*result = scaled;
	return scaled;
}

int event_add(struct event *event, const struct timeval *timeout)
{
	static int (*real_event_add)(struct event *, const struct timeval *);
	static int (*event_get_fd)(const struct event *);
	if (!real_event_add) {
		real_event_add = dlsym(RTLD_NEXT, "event_add");
		event_get_fd = dlsym(RTLD_NEXT, "event_get_fd");
	}

	// A timer is an event with a timeout and no file descriptor.
	if (!timeout || event_get_fd(event) != -1)
		return real_event_add(event, timeout);

	int64_t delay = microseconds(timeout) / SCALE;
	struct timeval scaled = {.tv_sec = delay / USEC_PER_SEC, .tv_usec = delay % USEC_PER_SEC};
	return real_event_add(event, &scaled);
}
