//go:build ignore

/* SPDX-License-Identifier: GPL-2.0 OR BSD-2-Clause */
/*
 * Hands invited connections of blocked sources to the agent; see answer.h.
 *
 * The kernel runs this program when it looks for the socket of a new connection, before it looks for one that listens on
 * the address (sk_lookup, since 5.9). The client does not notice: there is no NAT. With SYN cookies it runs twice, for the
 * SYN and for the ACK. So it counts nothing.
 *
 * An object of its own: not every kernel has maps of sockets, and who does not need them should not need such a kernel.
 */
#include "visit.h"

char licence[] SEC("license") = "Dual BSD/GPL";

enum { SOCKETS_V4 = 0, SOCKETS_V6 = 1, SOCKETS = 2 };

/* The agent's sockets, one for each family. The kernel takes one out when it is closed. */
struct {
	__uint(type, BPF_MAP_TYPE_SOCKMAP);
	__uint(max_entries, SOCKETS);
	__type(key, __u32);
	__type(value, __u64);
} sockets SEC(".maps");

SEC("sk_lookup")
int mxshield_answer(struct bpf_sk_lookup *ctx)
{
	struct source key = {};
	struct visit *v;
	void *sk;
	__u32 at = SOCKETS_V4;
	__u16 port = ctx->remote_port;
	long failed;

	/* Pass: not to a mail port. */
	if (ctx->protocol != NEXT_TCP || port_scope(BE16(ctx->local_port)) != SCOPE_MX)
		return SK_PASS;
	if (ctx->family == AF_INET6) {
		at = SOCKETS_V6;
		key.ipv6 = 1;
		key.net[0] = ctx->remote_ip6[0];
		key.net[1] = ctx->remote_ip6[1];
	} else {
		key.net[0] = ctx->remote_ip4;
	}
	v = bpf_map_lookup_elem(&visits, &key);
	/* Pass: to the mail server. If the source is blocked and has no chance, the next packet of this connection is dropped. */
	if (!v || v->chance || v->port != port || bpf_jiffies64() >= v->until)
		return SK_PASS;
	sk = bpf_map_lookup_elem(&sockets, &at);
	/* Drop: the agent is gone. */
	if (!sk)
		return SK_DROP;
	failed = bpf_sk_assign(ctx, sk, 0);
	bpf_sk_release(sk);
	if (failed)
		return SK_DROP;
	v->steered = port;
	return SK_PASS;
}
