/* SPDX-License-Identifier: GPL-2.0 OR BSD-2-Clause */
/*
 * This file reads the length of the accept queue of the listening socket that a SYN is addressed to.
 *
 * During a flood, known senders would wait behind unknown clients in this queue. While the queue is full, the kernel
 * also drops all SYNs (tcp_conn_request in net/ipv4/tcp_input.c), and TCP retransmits them a second later. Spoofed SYNs
 * never enter this queue.
 */
#pragma once
#include "admission.h"
#include "socket.h"

/* backlog_at is the offset of sk_ack_backlog in struct sock, from the kernel's BTF, or 0 if it is unknown. */
volatile const __u32 backlog_at;

/* listener_netns returns the namespace argument for bpf_skc_lookup_tcp, in which -1 selects the current namespace. */
static __always_inline __u64 listener_netns(void)
{
	return *(volatile __u64 *)&admission.listener_netns - 1;
}

/*
 * lookup_listener returns the socket that a SYN is addressed to. The source port is left 0. No connection has that
 * port, so the lookup always finds the listening socket. The filter sees the destination before it is translated, so a
 * socket in a container is found only if it listens on all addresses and on the same port.
 */
static __always_inline void *lookup_listener(void *ctx, const struct packet *p)
{
	__u64 netns = listener_netns();
	struct tuple t = {};

	if (!p->ipv6) {
		t.v4.src = p->src[0];
		t.v4.dst = p->dst[0];
		t.v4.dst_port = p->dst_port;
		return bpf_skc_lookup_tcp(ctx, &t, sizeof(t.v4), netns, 0);
	}
	__builtin_memcpy(t.v6.src, p->src, sizeof(t.v6.src));
	__builtin_memcpy(t.v6.dst, p->dst, sizeof(t.v6.dst));
	t.v6.dst_port = p->dst_port;
	return bpf_skc_lookup_tcp(ctx, &t, sizeof(t.v6), netns, 0);
}

/*
 * backlog_exceeds_limit reports whether at least max_backlog connections are in the accept queue. It returns false if
 * there is no listener, as on a router.
 */
static __always_inline int backlog_exceeds_limit(void *ctx, const struct packet *p, __u32 max_backlog)
{
	__u32 backlog = 0;
	void *sock, *tcp;

	if (!backlog_at || !max_backlog || p->ports_hidden)
		return 0;
	sock = lookup_listener(ctx, p);
	if (!sock)
		return 0;
	tcp = bpf_skc_to_tcp_sock(sock);
	if (tcp)
		backlog = *(volatile __u32 *)(tcp + backlog_at);
	release_sock(sock);
	return backlog >= max_backlog;
}
