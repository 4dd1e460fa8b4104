//go:build ignore

/* SPDX-License-Identifier: GPL-2.0 OR BSD-2-Clause */
/*
 * This program redirects permitted connections of blocked sources to the agent's SMTP responder; see responder.h.
 *
 * The kernel runs it during the socket lookup for a new connection, before it searches for a socket that listens on the
 * address (sk_lookup, since Linux 5.9). No NAT is involved, so the redirection is invisible to the client. With SYN
 * cookies the program runs twice, for the SYN and for the ACK, so it does not count anything.
 *
 * It is a separate object, because not every kernel supports socket maps, and only users of this feature should need
 * them.
 */
#include "redirect_map.h"

char licence[] SEC("license") = "Dual BSD/GPL";

enum { SOCKETS_V4 = 0, SOCKETS_V6 = 1, SOCKETS = 2 };

/* This map holds the agent's listening sockets, one per family. The kernel removes a socket when it is closed. */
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
	__u32 index = SOCKETS_V4;
	__u16 port = ctx->remote_port;
	long err;

	/* Pass: the connection is not addressed to an MX port. */
	if (ctx->protocol != NEXT_TCP || port_scope(BE16(ctx->local_port)) != SCOPE_MX)
		return SK_PASS;
	if (ctx->family == AF_INET6) {
		index = SOCKETS_V6;
		key.ipv6 = 1;
		key.net[0] = ctx->remote_ip6[0];
		key.net[1] = ctx->remote_ip6[1];
	} else {
		key.net[0] = ctx->remote_ip4;
	}
	v = bpf_map_lookup_elem(&visits, &key);
	/* Pass the connection to the MTA. If the source is blocked, the filter drops the connection's next packet. */
	if (!v || v->port != port || bpf_jiffies64() >= v->until)
		return SK_PASS;
	sk = bpf_map_lookup_elem(&sockets, &index);
	/* Drop: the agent is no longer listening. */
	if (!sk)
		return SK_DROP;
	err = bpf_sk_assign(ctx, sk, 0);
	bpf_sk_release(sk);
	if (err)
		return SK_DROP;
	v->steered = port;
	return SK_PASS;
}
