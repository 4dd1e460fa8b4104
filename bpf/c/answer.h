/* SPDX-License-Identifier: GPL-2.0 OR BSD-2-Clause */
/*
 * A blocked source may hear once an hour why it is blocked. The agent's own small SMTP server tells it, and never the
 * mail server.
 *
 *	first SYN	is dropped, and the agent is told, while the budget has room
 *	the agent	knows why the source is blocked. If it may hear that, it invites this one connection
 *	second SYN	comes a second later (RFC 6298), and passes
 *	answer.c	hands the connection to the agent's socket, and notes that here: steered
 *	further packets	pass if the connection was steered
 *
 * So nobody who is blocked reaches the mail server, whatever fails:
 * - without the agent there is no invitation, and an open one ends after seconds
 * - without the agent's socket answer.c drops the SYN
 * - where answer.c does not see the SYN, as when it is forwarded to a container, nothing of the connection passes after it
 * - two SYNs of a source at once: one of them is not the invited one, and is dropped here
 *
 * A forged SYN costs a place in the budget, and gets no answer unless it comes twice. Then its victim gets one SYN-ACK.
 *
 * The entry that blocks the source has counted these packets among its drops: it is asked first. The totals by reason are right.
 *
 * Off, nothing of this is in the program: answers is a constant. On, a dropped packet to an MX port costs one look-up more.
 */
#pragma once
/*
 * And a known source may get a chance to prove that its block was a mistake: the agent writes a visit with chance, and the next connection
 * that the source opens passes to the mail server, but no second one beside it. The agent takes the chance away when the connection has had it.
 */
#include "rate.h"
#include "visit.h"

enum { TELLS = 1, GIVES_CHANCES = 2 };
volatile const __u32 answers;		/* what blocked sources may get: a sum of these */
volatile const struct rate answer_budget; /* SYNs that the agent is told of */

/* Written by the agent: jiffies until which it wants to be told. Then the bucket of answer_budget. */
enum { ANSWERING_UNTIL = 0, ANSWERING_BUCKET = 1, ANSWERING_WORDS = 2 };

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, ANSWERING_WORDS);
	__type(key, __u32);
	__type(value, __u64);
} answering SEC(".maps");

struct knock_event {
	__u32 src[4];	/* network order; IPv4 uses src[0] */
	__u32 ipv6;
	__u16 port;	/* of the source, network order */
	__u16 pad;
};
_Static_assert(sizeof(struct knock_event) == 24, "struct knock_event is read by the agent");

struct {
	__uint(type, BPF_MAP_TYPE_RINGBUF);
	__uint(max_entries, 1 << 12);
} knocks SEC(".maps");

/* The reasons for which a packet is dropped that may belong to such a connection. */
static __always_inline int may_be_answered(enum reason reason)
{
	__u32 at = ANSWERING_UNTIL;
	__u64 *until;

	if (!answers || (reason != DROP_EXACT && reason != DROP_CIDR))
		return 0;
	/* Most of the time nobody is told and nobody has a chance: then this is all that a dropped packet costs more. */
	until = bpf_map_lookup_elem(&answering, &at);
	return until && *(volatile __u64 *)until;
}

/* Tells the agent of a SYN, unless there were too many. */
static __always_inline void knock(const struct packet *p, __u64 now)
{
	__u32 at = ANSWERING_BUCKET;
	__u64 *bucket = bpf_map_lookup_elem(&answering, &at), scaled = now << RATE_SHIFT;
	struct knock_event e = {};

	if (!bucket || spent(bucket, &answer_budget, scaled))
		return;
	e.src[0] = p->src[0];
	e.src[1] = p->src[1];
	e.src[2] = p->src[2];
	e.src[3] = p->src[3];
	e.ipv6 = p->ipv6;
	e.port = p->src_port;
	if (!bpf_ringbuf_output(&knocks, &e, sizeof(e), 0))
		take(bucket, &answer_budget, scaled);
}

/* What happens to a packet of a blocked source whose flags are known; reason: why it is dropped if nothing speaks for it. */
static __always_inline enum reason answer_parsed(const struct packet *p, enum reason reason)
{
	__u32 at = ANSWERING_UNTIL, zero = 0;
	__u64 *until = bpf_map_lookup_elem(&answering, &at), now;
	struct admission_value *a = bpf_map_lookup_elem(&admission, &zero);
	struct source key = {.ipv6 = p->ipv6};
	int opens = (p->flags & (TCP_SYN | TCP_ACK)) == TCP_SYN;
	struct visit *v;

	/* Drop: in a visit, port 0 means none yet. No honest server connects from it. */
	if (!until || !a || !p->src_port || port_scope(p->dst_port) != SCOPE_MX)
		return reason;
	now = a->frozen ? a->frozen : bpf_jiffies64();
	/* Drop: no agent answers now. */
	if (now >= *(volatile __u64 *)until)
		return reason;
	key.net[0] = p->src[0];
	key.net[1] = p->src[1]; /* IPv4: 0 */
	v = bpf_map_lookup_elem(&visits, &key);
	if (v && v->chance && now < v->until) {
		/* Of two SYNs at one time both pass. The connection of the one that comes last here goes on, and the other ends. */
		if (opens && !v->port)
			v->port = p->src_port;
		/* Pass: the one connection that may prove something. */
		return v->port == p->src_port ? PASS_HOLE : reason;
	}
	if (v && now < v->until) {
		/* Drop: another connection of this source is invited. */
		if (v->port != p->src_port)
			return reason;
		/* Pass: the invited SYN, or what comes after it. Once steered, the kernel repeats its SYN-ACK by itself. */
		return opens == (v->steered != p->src_port) ? PASS_ANSWERED : reason;
	}
	/* Drop: nothing is open, and it heard why a while ago, or hears nothing here. */
	if (!(answers & TELLS) || !opens || (v && now < v->quiet))
		return reason;
	knock(p, now);
	/* Drop: if it is invited, its next SYN passes. */
	return reason;
}

/*
 * The same for a packet of which only the port and the addresses were read. They are functions of their own, so that the
 * verifier looks at them once and not on each of the ways that lead here.
 */
__noinline __u32 answer_xdp(struct xdp_md *ctx, __u32 reason)
{
	struct packet p = {};

	if (!answers || parse_flags((void *)(long)ctx->data, (void *)(long)ctx->data_end, &p) != UNDECIDED || p.hidden)
		return reason;
	return answer_parsed(&p, reason);
}

__noinline __u32 answer_tc(struct __sk_buff *skb, __u32 reason)
{
	struct packet p = {};

	if (!answers || parse_flags((void *)(long)skb->data, (void *)(long)skb->data_end, &p) != UNDECIDED || p.hidden)
		return reason;
	return answer_parsed(&p, reason);
}
