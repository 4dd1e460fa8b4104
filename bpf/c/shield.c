//go:build ignore

/* SPDX-License-Identifier: GPL-2.0 OR BSD-2-Clause */
/*
 * mxshield: drop packets to the mail ports from blocked sources, before the kernel spends an skb on them.
 *
 * Three programs around one function. mxshield_xdp is for native XDP, or generic. mxshield_tc is for interfaces where that
 * is not possible or not sound, and runs at the tcx hook (6.6) or at clsact (every kernel): later, on an skb, but without
 * generic XDP's copying of it. mxshield_ip is the same for links whose packets have no Ethernet header.
 */
#include "admit.h"
#include "answer.h"
#include "bare.h"
#include "decide.h"
#include "sample.h"
#include "shield.h"
#include "uapi.h"

/* Dual, so that GPL-only helpers may be used one day and the source may be taken under BSD. */
char licence[] SEC("license") = "Dual BSD/GPL";

/*
 * xdp.frags: jumbo frames come in several buffers, and drivers refuse programs that do not say they can live with
 * that. We can: the headers are in the first buffer. The agent drops the flag on kernels before 5.18.
 */
SEC("xdp.frags")
int mxshield_xdp(struct xdp_md *ctx)
{
	void *data = (void *)(long)ctx->data;
	void *end = (void *)(long)ctx->data_end;
	struct packet p = {};
	enum reason reason = shield(data, end, &p);
	enum reason refused = 0;
	__u64 nth;

	if (may_open(reason))
		refused = refuse(ctx, AGAIN(ctx->data), AGAIN(ctx->data_end));
	if (refused)
		reason = refused;
	else if (may_be_answered(reason))
		reason = answer_xdp(ctx, reason);
	nth = count(reason);
	if (!nth)
		return XDP_PASS;
	if (is_sample(nth))
		tell_drop(&p, reason, ctx->ingress_ifindex);
	return XDP_DROP;
}

/* As many bytes as headers have on all but strange packets. */
#define HEADERS 256

/* Counts the packet. The verdicts are the same numbers at tcx and at clsact. */
static __always_inline int tc_verdict(struct __sk_buff *skb, const struct packet *p, enum reason reason)
{
	__u64 nth = count(reason);

	if (!nth)
		return TCX_NEXT;
	if (is_sample(nth))
		tell_drop(p, reason, skb->ifindex);
	return TCX_DROP;
}

/* At this hook the outer VLAN tag has gone into the skb's metadata already; what is left is parsed as above. */
SEC("tcx/ingress")
int mxshield_tc(struct __sk_buff *skb)
{
	void *data = (void *)(long)skb->data;
	void *end = (void *)(long)skb->data_end;
	struct packet p = {};
	enum reason reason = parse(data, end, &p);
	enum reason refused = 0;

	/*
	 * Only the linear part can be read. Drivers put the headers there; when one does not, gather them and look again, but
	 * not all of a packet, which may have 64 kB. Ports further behind stay hidden. Out of memory: go on with what was found.
	 */
	if ((reason == PASS_TRUNCATED || p.hidden) && (__u64)(end - data) < skb->len &&
	    !bpf_skb_pull_data(skb, skb->len < HEADERS ? skb->len : HEADERS)) {
		data = (void *)(long)skb->data;
		end = (void *)(long)skb->data_end;
		p = (struct packet){};
		reason = parse(data, end, &p);
	}
	reason = judge(reason, &p);
	if (may_open(reason))
		refused = refuse(skb, AGAIN(skb->data), AGAIN(skb->data_end));
	if (refused)
		reason = refused;
	else if (may_be_answered(reason))
		reason = answer_tc(skb, reason);
	return tc_verdict(skb, &p, reason);
}

SEC("tcx/ingress")
int mxshield_ip(struct __sk_buff *skb)
{
	struct packet p = {};
	enum reason reason = judge(parse_bare(skb, &p), &p);
	enum reason refused = 0;

	if (may_open(reason))
		refused = refuse_parsed(skb, &p);
	else if (may_be_answered(reason) && !p.hidden)
		reason = answer_parsed(&p, reason);
	return tc_verdict(skb, &p, refused ? refused : reason);
}

/*
 * Never attached: the agent runs it to learn HZ and to compare the clocks. Answers in the packet: jiffies, and ns of
 * CLOCK_MONOTONIC, which like jiffies stands still during suspend.
 */
SEC("xdp")
int mxshield_clock(struct xdp_md *ctx)
{
	__u64 *answer = (void *)(long)ctx->data;

	if ((void *)(answer + 2) > (void *)(long)ctx->data_end)
		return XDP_PASS;
	answer[0] = bpf_jiffies64();
	answer[1] = bpf_ktime_get_ns();
	return XDP_PASS;
}
