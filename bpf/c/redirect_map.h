/* SPDX-License-Identifier: GPL-2.0 OR BSD-2-Clause */
/*
 * This file defines the map of connections that the agent permits from blocked sources; see responder.h. The map is
 * shared by the filter programs and the sk_lookup program that redirects connections to the agent.
 *
 * Only the agent creates entries. The map has a fixed size and evicts the oldest entry. After an eviction, a connection
 * ends early, or a source gets the responder's explanation twice within an hour.
 */
#pragma once
#include "admission.h"

struct visit {
	__u64 until;	/* expiry of the permitted connection, in jiffies */
	__u64 quiet;	/* time, in jiffies, until which SYNs of this source are not reported to the agent */
	__u16 port;	/* source port, in network order */
	__u16 steered;	/* copy of port, set once the connection has been redirected to the agent */
	__u32 pad;
};
_Static_assert(sizeof(struct visit) == 24, "struct visit is written by the agent");

struct {
	__uint(type, BPF_MAP_TYPE_LRU_HASH);
	__uint(max_entries, 1);
	__type(key, struct source);
	__type(value, struct visit);
} visits SEC(".maps");
