/* SPDX-License-Identifier: GPL-2.0 OR BSD-2-Clause */
/*
 * This file implements probabilistic admission control. While unknown clients overload the MTA, only a share of their
 * new connections to the MX and submission ports is admitted:
 *
 *	pass if admission_hash(source, second) < share * 2^32 * (1 + seconds waited)^2
 *
 * Nothing is counted, so spoofed SYNs cannot exhaust a quota. The hash of a client changes every second, and TCP
 * retransmits a lost SYN after 1, 3 and 7 seconds (RFC 6298). With so few attempts many clients would fail, so the
 * admission probability grows with the waiting time. Most attackers do not wait, and if they do, the agent lowers the
 * share. Spoofed SYNs can evict a client from the table of waiting clients, which resets its probability to that of a
 * new client.
 *
 * In addition, no unknown client is admitted while the accept queue of the listening socket is too long, because known
 * senders would have to wait behind it; see backlog.h. Without a queue limit the probability does not grow, because all
 * waiting clients would then be admitted at once.
 *
 * Known senders are always admitted. A penalized source is not admitted until the flood ends. The agent writes both
 * sets, and the expiry of the share. The share expires within a few seconds, so a crashed agent leaves no limit in
 * place.
 *
 * Outside a flood, the cost is one load from the state map, which was just read.
 */
#pragma once
#include "admission.h"
#include "backlog.h"

#define KEY_IS_NETWORK 2
#define ADMIT_ALL 0xffffffff /* share that admits every client */

/*
 * luck_changes is the number of jiffies per second. It is 0 if admission control is disabled, and the verifier then
 * removes this code.
 */
volatile const __u64 luck_changes;

/*
 * The table of known senders is an inner map, because a hash map allocates memory for its maximum size. The agent
 * replaces a full table with a larger one. The slot is empty until the agent has written the first table.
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

static __always_inline int is_known_sender(const struct source *key)
{
	__u32 zero = 0;
	void *senders = bpf_map_lookup_elem(&known_senders, &zero);

	return senders && bpf_map_lookup_elem(senders, key);
}

/* This map holds the penalized sources and networks, with the expiry of each penalty in jiffies. */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 1);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct source);
	__type(value, __u64);
} unlucky SEC(".maps");

/* struct wait holds the times, in jiffies, of the first and the latest SYN of a waiting client. */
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

/* splitmix64 is the mixing step of SplitMix64. Each bit of x flips about half of the result's bits. */
static __always_inline __u64 splitmix64(__u64 x)
{
	x = (x ^ x >> 30) * 0xbf58476d1ce4e5b9ULL;
	x = (x ^ x >> 27) * 0x94d049bb133111ebULL;
	return x ^ x >> 31;
}

static __always_inline __u32 admission_hash(const struct source *key, __u64 second, __u64 secret)
{
	return splitmix64(splitmix64(((__u64)key->net[1] << 32 | key->net[0]) ^ secret) + (second << 1 | key->ipv6)) >> 32;
}

static __always_inline int is_penalized(const struct source *key, __u64 now)
{
	__u64 *until = bpf_map_lookup_elem(&unlucky, key);

	return until && now < *until;
}

/*
 * network_of returns the key of the IPv6 /48 or IPv4 /24 that contains a source. A flag in the family field
 * distinguishes it from the key of a source.
 */
static __always_inline struct source network_of(const struct source *key)
{
	struct source net = *key;

	net.ipv6 |= KEY_IS_NETWORK;
	if (key->ipv6)
		net.net[1] &= __builtin_bswap32(0xffff0000);
	else
		net.net[0] &= __builtin_bswap32(0xffffff00);
	return net;
}

/* admission_control_active reports whether a share is set for any port group. The share may have just expired. */
static __always_inline int admission_control_active(void)
{
	__u32 zero = 0;
	struct state_value *st;

	if (!luck_changes)
		return 0;
	st = bpf_map_lookup_elem(&state, &zero);
	return st && (*(volatile __u64 *)&st->strangers.mx.until | *(volatile __u64 *)&st->strangers.submission.until);
}

/*
 * is_still_retrying reports whether a SYN continues an earlier connection attempt. TCP doubles the interval between
 * retransmissions, so the next one arrives before the waiting time has doubled. A client that returns later has given
 * up in between, and starts again.
 */
static __always_inline int is_still_retrying(const struct wait *w, __u64 now)
{
	return now - w->last <= w->last - w->since + 2 * luck_changes;
}

/* After MAX_WAIT_SECONDS, a client is admitted at practically any share above zero. */
#define MAX_WAIT_SECONDS 255

/*
 * passes_admission_draw reports whether a source is admitted in the current second. If favor_retries is set, the
 * probability grows with the time that the source has waited.
 */
static __always_inline int passes_admission_draw(const struct source *key, __u32 share, __u32 favor_retries,
						 __u64 now, __u64 secret)
{
	__u32 drawn = admission_hash(key, now / luck_changes, secret);
	struct wait *w;
	__u64 n = 1;

	if (drawn < share || share == ADMIT_ALL)
		return 1;
	if (!favor_retries)
		return 0;
	w = bpf_map_lookup_elem(&waits, key);
	if (w && is_still_retrying(w, now))
		n += (now - w->since) / luck_changes;
	if (n > MAX_WAIT_SECONDS)
		n = MAX_WAIT_SECONDS;
	return drawn < share * n * n;
}

/* record_retry records that a SYN of an unknown client was dropped, which starts or extends its waiting time. */
static __always_inline void record_retry(const struct source *key, __u64 now)
{
	struct wait new_record = {.since = now, .last = now}, *w = bpf_map_lookup_elem(&waits, key);

	if (w && is_still_retrying(w, now))
		w->last = now;
	else
		bpf_map_update_elem(&waits, key, &new_record, BPF_ANY);
}

/* should_drop_unknown_client reports whether admission control drops a SYN to a port of the given scope. */
static __always_inline int should_drop_unknown_client(void *ctx, const struct packet *p, const struct source *key,
						      __u8 scope, __u64 now)
{
	__u32 zero = 0;
	struct state_value *st;
	struct door *group;
	struct source net;
	__u32 share, queue;

	if (!luck_changes)
		return 0;
	st = bpf_map_lookup_elem(&state, &zero);
	/* Admission control does not apply to the mailbox ports. */
	if (!st || scope == SCOPE_ALL)
		return 0;
	group = scope == SCOPE_MX ? &st->strangers.mx : &st->strangers.submission;
	if (now >= *(volatile __u64 *)&group->until)
		return 0;
	net = network_of(key);
	if (is_penalized(key, now) || is_penalized(&net, now))
		return !is_known_sender(key);
	share = *(volatile __u32 *)&group->share;
	queue = *(volatile __u32 *)&group->queue;
	if (passes_admission_draw(key, share, queue, now, st->strangers.secret) && !backlog_exceeds_limit(ctx, p, queue)) {
		if (share != ADMIT_ALL && queue)
			bpf_map_delete_elem(&waits, key);
		return 0;
	}
	if (is_known_sender(key))
		return 0;
	if (queue)
		record_retry(key, now);
	return 1;
}
