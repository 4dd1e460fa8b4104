/* SPDX-License-Identifier: GPL-2.0 OR BSD-2-Clause */
/*
 * While the mail server is full of strangers, a share of their new connections passes, to the MX
 * ports and to the submission ports.
 *
 *	pass if luck(source, second) < share * 2^32 * (1 + seconds that it has waited)^2
 *
 * Nothing is counted, so forged SYNs use up nothing. A stranger has other luck in each second, and TCP sends a lost SYN again
 * after 1, 3 and 7 seconds (RFC 6298). So few tries would leave many out if their luck did not grow. Most attackers do not
 * wait; if they do, the agent lowers the share. Forged SYNs can make the table of who waits forget him, and then he has the
 * luck of a new one.
 *
 * Also, no stranger comes in while too many connections wait in the listening socket's queue, since known senders would wait
 * behind them; see backlog.h. Where there is no such limit, luck does not grow either: all who have waited would come at once.
 *
 * Known senders do not wait. Against whom much speaks has no luck at all until the flood is over. The agent writes who they
 * are, and for how long the share holds. That is a few seconds, so an agent that dies leaves no limit behind.
 *
 * In ordinary times this costs a load from the state, which was read a moment ago.
 */
#pragma once
#include "admission.h"
#include "backlog.h"

#define NETWORK 2
#define ALL 0xffffffff /* as a share */

/* Jiffies in a second; 0 if strangers never wait, and then nothing of this is in the program. */
volatile const __u64 luck_changes;

/*
 * The agent puts a larger table into the place of a full one, since a hash table takes memory for as many as it may have.
 * There is none until the agent has written the first.
 */
struct senders {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 1);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct source);
	__type(value, __u32);
};

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY_OF_MAPS);
	__uint(max_entries, 1);
	__type(key, __u32);
	__array(values, struct senders);
} known_senders SEC(".maps");

static __always_inline int is_known(const struct source *key)
{
	__u32 zero = 0;
	void *senders = bpf_map_lookup_elem(&known_senders, &zero);

	return senders && bpf_map_lookup_elem(senders, key);
}

/* Strangers and networks without luck, and the jiffies until which they have none. */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 1);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct source);
	__type(value, __u64);
} unlucky SEC(".maps");

/* Since when a stranger waits, and when he tried last, in jiffies. */
struct wait {
	__u64 since;
	__u64 last;
};

struct {
	__uint(type, BPF_MAP_TYPE_LRU_HASH);
	__uint(max_entries, 1);
	__type(key, struct source);
	__type(value, struct wait);
} waits SEC(".maps");

/* The mixing step of SplitMix64: each bit of x changes half of the result. */
static __always_inline __u64 stir(__u64 x)
{
	x = (x ^ x >> 30) * 0xbf58476d1ce4e5b9ULL;
	x = (x ^ x >> 27) * 0x94d049bb133111ebULL;
	return x ^ x >> 31;
}

static __always_inline __u32 luck(const struct source *key, __u64 second, __u64 secret)
{
	return stir(stir(((__u64)key->net[1] << 32 | key->net[0]) ^ secret) + (second << 1 | key->ipv6)) >> 32;
}

static __always_inline int is_unlucky(const struct source *key, __u64 now)
{
	__u64 *until = bpf_map_lookup_elem(&unlucky, key);

	return until && now < *until;
}

/* The IPv6 /48 or IPv4 /24 around a source. Its key is told from a source's by the family. */
static __always_inline struct source network_of(const struct source *key)
{
	struct source net = *key;

	net.ipv6 |= NETWORK;
	if (key->ipv6)
		net.net[1] &= __builtin_bswap32(0xffff0000);
	else
		net.net[0] &= __builtin_bswap32(0xffffff00);
	return net;
}

/* Is there a share now, or was there one a moment ago? */
static __always_inline int strangers_may_wait(void)
{
	__u32 zero = 0;
	struct state_value *st;

	if (!luck_changes)
		return 0;
	st = bpf_map_lookup_elem(&state, &zero);
	return st && (*(volatile __u64 *)&st->strangers.mx.until | *(volatile __u64 *)&st->strangers.submission.until);
}

/*
 * TCP doubles the time between two tries, so the next one comes before the wait is twice as long. Whoever comes later has given
 * up in between, and begins anew.
 */
static __always_inline int still_waits(const struct wait *w, __u64 now)
{
	return now - w->last <= w->last - w->since + 2 * luck_changes;
}

#define LONGEST_WAIT 255 /* seconds; then all pass who have any luck */

/* A share of all passes, and if waiting helps, a larger one of those who have waited. */
static __always_inline int is_lucky(const struct source *key, __u32 share, __u32 waiting_helps, __u64 now, __u64 secret)
{
	__u32 drawn = luck(key, now / luck_changes, secret);
	struct wait *w;
	__u64 n = 1;

	if (drawn < share || share == ALL)
		return 1;
	if (!waiting_helps)
		return 0;
	w = bpf_map_lookup_elem(&waits, key);
	if (w && still_waits(w, now))
		n += (now - w->since) / luck_changes;
	if (n > LONGEST_WAIT)
		n = LONGEST_WAIT;
	return drawn < share * n * n;
}

/* Notes that a stranger waits. */
static __always_inline void keep_waiting(const struct source *key, __u64 now)
{
	struct wait fresh = {.since = now, .last = now}, *w = bpf_map_lookup_elem(&waits, key);

	if (w && still_waits(w, now))
		w->last = now;
	else
		bpf_map_update_elem(&waits, key, &fresh, BPF_ANY);
}

/* True if the source of a new connection to ports of this scope is a stranger who has to wait. */
static __always_inline int stranger_waits(void *ctx, const struct packet *p, const struct source *key, __u8 scope, __u64 now)
{
	__u32 zero = 0;
	struct state_value *st;
	struct door *door;
	struct source net;
	__u32 share, queue;

	if (!luck_changes)
		return 0;
	st = bpf_map_lookup_elem(&state, &zero);
	/* Mailbox ports have no share. */
	if (!st || scope == SCOPE_ALL)
		return 0;
	door = scope == SCOPE_MX ? &st->strangers.mx : &st->strangers.submission;
	if (now >= *(volatile __u64 *)&door->until)
		return 0;
	net = network_of(key);
	if (is_unlucky(key, now) || is_unlucky(&net, now))
		return !is_known(key);
	share = *(volatile __u32 *)&door->share;
	queue = *(volatile __u32 *)&door->queue;
	if (is_lucky(key, share, queue, now, st->strangers.secret) && !many_wait(ctx, p, queue)) {
		if (share != ALL && queue)
			bpf_map_delete_elem(&waits, key);
		return 0;
	}
	if (is_known(key))
		return 0;
	if (queue)
		keep_waiting(key, now);
	return 1;
}
