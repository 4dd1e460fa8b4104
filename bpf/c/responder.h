/* SPDX-License-Identifier: GPL-2.0 OR BSD-2-Clause */
/*
 * This file lets a blocked source reach the agent's SMTP responder once an hour, to learn why it is blocked. Such a
 * connection never reaches the MTA.
 *
 * 1. The first SYN is dropped and, within a rate limit, reported to the agent.
 * 2. The agent looks up the cause of the block. If the source may learn it, the agent permits this one connection.
 * 3. The retransmitted SYN arrives a second later (RFC 6298) and passes.
 * 4. responder.c redirects the connection to the agent's socket and records that in the field steered.
 * 5. Further packets pass only if the connection was redirected.
 *
 * No failure lets a blocked source reach the MTA:
 * - Without the agent no connection is permitted, and an existing permission expires within seconds.
 * - Without the agent's socket, responder.c drops the SYN.
 * - If responder.c does not see the SYN, for example because it is forwarded to a container, no later packet of the
 *   connection passes.
 * - If a source sends two SYNs at once, only one is permitted, and the other is dropped here.
 *
 * A spoofed SYN consumes one token of the rate limit, and gets no reply unless it is sent twice. In that case the
 * victim receives one SYN-ACK.
 *
 * The blocklist is checked first, so the drop counter of the blocking entry includes these packets. The counters by
 * reason are correct.
 *
 * If the feature is disabled, the verifier removes this code, because answers is a constant. While it is active,
 * trial_marks.h limits the dropped packets that cost a second pass of the parser and a map lookup.
 */
#pragma once
#include "rate_limit.h"
#include "redirect_map.h"
#include "trials.h"

enum { RESPONDER_ENABLED = 1, TRIALS_ENABLED = 4 };
volatile const __u32 answers;		/* bit mask of the constants above */
volatile const struct rate answer_budget; /* rate limit for SYNs reported to the agent */

struct blocked_syn_event {
	__u32 src[4];	/* source address, in network order; IPv4 uses only src[0] */
	__u32 ipv6;
	__u16 port;	/* source port, in network order */
	__u16 pad;
};
_Static_assert(sizeof(struct blocked_syn_event) == 24, "struct blocked_syn_event is read by the agent");

struct {
	__uint(type, BPF_MAP_TYPE_RINGBUF);
	__uint(max_entries, 1 << 12);
} knocks SEC(".maps");

static __always_inline __u64 responder_until(void)
{
	return *(volatile __u64 *)&admission.responder_until;
}

/*
 * needs_redirect_check reports whether a packet that is dropped for this reason may belong to a responder or trial
 * connection. mark is the result of read_mark.
 */
static __always_inline int needs_redirect_check(enum reason reason, __u64 mark)
{
	if (!answers || (reason != DROP_EXACT && reason != DROP_CIDR))
		return 0;
	if (unlikely(is_marked(mark)))
		return 1;
	/* No SYN is reported. */
	if (likely(!((trial_flags() & OFFERS_ACTIVE) | responder_until())))
		return 0;
	return admission_jiffies() >= *(volatile __u64 *)&admission.next_trial_check;
}

/* report_blocked_syn reports a SYN of a blocked source to the agent, unless the rate limit is exceeded. */
static __always_inline void report_blocked_syn(const struct packet *p, __u64 now)
{
	__u64 *bucket = &admission.responder_syns, scaled = now << RATE_SHIFT;
	struct blocked_syn_event e = {};

	if (bucket_is_empty(bucket, &answer_budget, scaled))
		return;
	e.src[0] = p->src[0];
	e.src[1] = p->src[1];
	e.src[2] = p->src[2];
	e.src[3] = p->src[3];
	e.ipv6 = p->ipv6;
	e.port = p->src_port;
	if (!bpf_ringbuf_output(&knocks, &e, sizeof(e), 0))
		consume_token(bucket, &answer_budget, scaled);
}

/*
 * check_redirect_parsed returns the final reason for a packet of a blocked source whose TCP flags are parsed. It
 * returns reason unchanged if the packet belongs to no permitted connection.
 */
static __always_inline enum reason check_redirect_parsed(const struct packet *p, enum reason reason)
{
	__u64 now = admission_jiffies();
	struct source key = {.ipv6 = p->ipv6};
	int is_syn = (p->flags & (TCP_SYN | TCP_ACK)) == TCP_SYN;
	struct visit *v;

	if (!is_marked(read_mark(p)) && !take_unmarked_check(now))
		return reason;
	/* Pass: the agent has admitted this trial connection, or is closing it. */
	if ((answers & TRIALS_ENABLED) && check_trial(p, is_syn, now))
		return PASS_HOLE;
	/* Source port 0 is dropped, because it means "unset" in the map. No legitimate server uses it. */
	if (!p->src_port)
		return reason;
	/* Drop: the agent's heartbeat has expired, or the port is no MX port. */
	if (now >= responder_until() || port_scope(p->dst_port) != SCOPE_MX)
		return reason;
	key.net[0] = p->src[0];
	key.net[1] = p->src[1]; /* 0 for IPv4 */
	v = bpf_map_lookup_elem(&visits, &key);
	if (v && now < v->until) {
		/* Drop: the permission is for another connection of this source. */
		if (v->port != p->src_port)
			return reason;
		/*
		 * Pass the permitted SYN and, after the redirection, all packets but SYNs. The kernel retransmits its
		 * SYN-ACK without another SYN.
		 */
		return is_syn == (v->steered != p->src_port) ? PASS_ANSWERED : reason;
	}
	/* Drop without a report if the responder is off, the packet is no SYN, or the source was handled recently. */
	if (!(answers & RESPONDER_ENABLED) || !is_syn || (v && now < v->quiet))
		return reason;
	report_blocked_syn(p, now);
	/* Drop this SYN. If the agent permits the connection, the retransmission passes. */
	return reason;
}

/*
 * check_redirect_xdp and check_redirect_tc parse the TCP flags and call check_redirect_parsed. They are not inlined, so
 * that the verifier checks them once instead of on every path that leads here.
 */
__noinline __u32 check_redirect_xdp(struct xdp_md *ctx, __u32 reason)
{
	struct packet p = {};

	if (!answers || parse_packet_with_flags((void *)(long)ctx->data, (void *)(long)ctx->data_end, &p) != UNDECIDED ||
	    p.ports_hidden)
		return reason;
	return check_redirect_parsed(&p, reason);
}

__noinline __u32 check_redirect_tc(struct __sk_buff *skb, __u32 reason)
{
	struct packet p = {};

	if (!answers || parse_packet_with_flags((void *)(long)skb->data, (void *)(long)skb->data_end, &p) != UNDECIDED ||
	    p.ports_hidden)
		return reason;
	return check_redirect_parsed(&p, reason);
}
