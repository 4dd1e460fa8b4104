/* SPDX-License-Identifier: GPL-2.0 OR BSD-2-Clause */
/*
 * This file implements the pre-accept check. The first SYN of a source that has not been seen for a day is held, that
 * is, dropped and reported to the agent. TCP retransmits it a second later (RFC 6298: the initial timeout is 1 s). By
 * then the agent has queried the DNSBLs. Either the blocklist now has an entry for the source, or the SYN passes, as do
 * all later ones.
 *
 * For each source, the map records when it was last seen and until when its SYNs are held. The delay is 0.9 s, so that
 * clock granularity cannot make a retransmission after 1 s appear too early. All SYNs within the delay are dropped,
 * because a second connection of the same client would otherwise arrive before the DNSBL result. The agent can end the
 * delay early by writing 0.
 *
 * The mechanism fails open:
 * - Twice a second the agent renews a heartbeat for each address family. Once it expires, no SYN is held or recorded,
 *   because the agent is dead or has no working DNSBL left.
 * - If the ring buffer is full, the agent cannot be notified, so the SYN passes.
 * - SYNs above a per-second budget (rate_limit.h) pass and are not recorded. This limits the rate at which spoofed
 *   sources can fill the map and the ring buffer and cause DNS queries. The map is large enough for all SYNs that the
 *   agent allows to be held in a day, because an evicted source would be delayed a second time.
 * - If the map update fails, the SYN passes.
 */
#pragma once
#include "rate_limit.h"

struct seen_value {
	__u64 last;	/* time of the last SYN that passed, or of the first SYN, in jiffies */
	__u64 until;	/* end of the delay, in jiffies */
};
_Static_assert(sizeof(struct seen_value) == 16, "struct seen_value is a pinned format");

struct hold {
	__u64 time;	/* delay of a first SYN, in jiffies; 0 disables the delay */
	__u64 lately;	/* idle time, in jiffies, after which a source counts as new again */
};
_Static_assert(sizeof(struct hold) == 16, "struct hold is written by the agent");

volatile const struct hold hold_for;

struct {
	__uint(type, BPF_MAP_TYPE_LRU_HASH);
	__uint(max_entries, 1);
	__type(key, struct source);
	__type(value, struct seen_value);
} seen SEC(".maps");

struct held_syn_event {
	__u32 src[4];	/* source address, in network order; IPv4 uses only src[0] */
	__u32 ipv6;
	__u32 at;	/* arrival time, as the low 32 bits of jiffies */
};
_Static_assert(sizeof(struct held_syn_event) == 24, "struct held_syn_event is read by the agent");

struct {
	__uint(type, BPF_MAP_TYPE_RINGBUF);
	__uint(max_entries, 1 << 12);
} firsts SEC(".maps");

/* should_hold_syn reports whether a SYN must be dropped to give the agent time to check its source. */
static __always_inline int should_hold_syn(const struct source *key, const struct packet *p, __u64 now)
{
	struct seen_value *record, new_record = {.last = now, .until = now + hold_for.time};
	struct held_syn_event e = {};
	__u64 scaled = now << RATE_SHIFT;

	/* Pass: the agent's heartbeat for this address family has expired. */
	if (now >= *(volatile __u64 *)&admission.alive[p->ipv6 & 1])
		return 0;
	record = bpf_map_lookup_elem(&seen, key);
	if (record && now - record->last < hold_for.lately) {
		/* Drop: the agent is still checking this source. */
		if (now < *(volatile __u64 *)&record->until)
			return 1;
		/* Pass: the source has already been delayed once. */
		if (record->last != now)
			record->last = now;
		return 0;
	}
	/* Pass: this second's budget of held SYNs is exhausted. */
	if (bucket_is_empty(&admission.asked, &admission.budget, scaled))
		return 0;
	e.src[0] = p->src[0];
	e.src[1] = p->src[1];
	e.src[2] = p->src[2];
	e.src[3] = p->src[3];
	e.ipv6 = p->ipv6;
	e.at = now;
	/* Pass: the ring buffer is full, because the agent is not keeping up. */
	if (bpf_ringbuf_output(&firsts, &e, sizeof(e), 0)) {
		__sync_fetch_and_add(&admission.untold, 1);
		return 0;
	}
	consume_token(&admission.asked, &admission.budget, scaled);
	/* Pass: the map is full. The agent's check of this source is then wasted. */
	if (bpf_map_update_elem(&seen, key, &new_record, BPF_ANY))
		return 0;
	/* Drop: this is the first SYN of the source. */
	return 1;
}
