/* SPDX-License-Identifier: GPL-2.0 OR BSD-2-Clause */
/*
 * How many connections wait in the queue of the socket that a new one goes to?
 *
 * In a flood known senders would wait behind the strangers in this queue. While it is full, the kernel also drops the SYNs of
 * everybody (tcp_conn_request in net/ipv4/tcp_input.c), and TCP sends them again a second later. Forged SYNs are not in this
 * queue.
 */
#pragma once
#include "packet.h"

/* Where struct sock has sk_ack_backlog. The agent reads it from the kernel's BTF; 0: it does not know. */
volatile const __u32 backlog_at;

/* The helpers bpf_sk_release, bpf_skc_lookup_tcp (5.2) and bpf_skc_to_tcp_sock (5.9). */
static long (*const put_sock)(void *sock) = (void *)86;
static void *(*const find_sock)(void *ctx, const void *tuple, __u32 size, __u64 netns, __u64 flags) = (void *)99;
static void *(*const as_tcp_sock)(void *sock) = (void *)137;

#define THIS_NETNS (~0ULL)

/* struct bpf_sock_tuple */
struct tuple {
	union {
		struct {
			__u32 src, dst;
			__u16 src_port, dst_port;
		} v4;
		struct {
			__u32 src[4], dst[4];
			__u16 src_port, dst_port;
		} v6;
	};
};
_Static_assert(sizeof(struct tuple) == 36, "struct bpf_sock_tuple has 36 bytes");

/* The socket to which a SYN goes. Its own port does not matter: no connection has port 0, so this is the one that listens. */
static __always_inline void *listener(void *ctx, const struct packet *p)
{
	struct tuple t = {};

	if (!p->ipv6) {
		t.v4.src = p->src[0];
		t.v4.dst = p->dst[0];
		t.v4.dst_port = p->dst_port;
		return find_sock(ctx, &t, sizeof(t.v4), THIS_NETNS, 0);
	}
	__builtin_memcpy(t.v6.src, p->src, sizeof(t.v6.src));
	__builtin_memcpy(t.v6.dst, p->dst, sizeof(t.v6.dst));
	t.v6.dst_port = p->dst_port;
	return find_sock(ctx, &t, sizeof(t.v6), THIS_NETNS, 0);
}

/* True if so many connections wait in the queue. False if nobody here listens, as on a router. */
static __always_inline int many_wait(void *ctx, const struct packet *p, __u32 many)
{
	__u32 waiting = 0;
	void *sock, *tcp;

	if (!backlog_at || !many || p->hidden)
		return 0;
	sock = listener(ctx, p);
	if (!sock)
		return 0;
	tcp = as_tcp_sock(sock);
	if (tcp)
		waiting = *(volatile __u32 *)(tcp + backlog_at);
	put_sock(sock);
	return waiting >= many;
}
