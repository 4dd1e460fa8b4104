/* SPDX-License-Identifier: GPL-2.0 OR BSD-2-Clause */
/*
 * Parsing on links whose packets have no Ethernet header: WireGuard, PPP, tun, GRE, 6in4.
 *
 * The skb says what kind of packet it is. Where its data begins is another thing on each of them: at the IP header with
 * tun, and at the outer IP header with tunnels that leave the skb's mac header there (ipip6_rcv in net/ipv6/sit.c,
 * __ipgre_rcv in net/ipv4/ip_gre.c). So everything is read from the network header on, which is the inner IP header on
 * all of them, by the helper for that. It also reads what is not in the linear part.
 *
 * The answers are those of packet.h, for the same reasons.
 */
#pragma once
#include "packet.h"

static __always_inline int load(struct __sk_buff *skb, __u32 at, void *to, __u32 size)
{
	return !bpf_skb_load_bytes_relative(skb, at, to, size, BPF_HDR_START_NET);
}

/* The ports, and the flags as read_flags() has them. 0 if the ports are out of reach. */
static __always_inline int load_tcp(struct __sk_buff *skb, __u32 at, struct packet *p)
{
	__u8 tcp[TCP_FLAGS + 1] = {};

	p->flags = TCP_SYN;
	if (load(skb, at, tcp, sizeof(tcp)))
		p->flags = tcp[TCP_FLAGS];
	else if (!load(skb, at, tcp, sizeof(struct tcpports)))
		return 0;
	p->dst_port = ((struct tcpports *)tcp)->dst;
	p->src_port = ((struct tcpports *)tcp)->src;
	return 1;
}

static __always_inline enum reason load_ipv4(struct __sk_buff *skb, struct packet *p)
{
	struct ipv4hdr ip;
	enum reason reason;

	if (!load(skb, 0, &ip, sizeof(ip)))
		return PASS_TRUNCATED;
	reason = check_ipv4(&ip);
	if (reason != UNDECIDED)
		return reason;
	if (!load_tcp(skb, (ip.version_ihl & 0x0f) * 4, p))
		return PASS_TRUNCATED;
	p->src[0] = ip.src;
	p->dst[0] = ip.dst;
	return UNDECIDED;
}

static __always_inline enum reason load_ipv6(struct __sk_buff *skb, struct packet *p)
{
	struct ipv6hdr ip;
	__u32 at = sizeof(ip), offset;
	__u8 next;

	if (!load(skb, 0, &ip, sizeof(ip)))
		return PASS_TRUNCATED;
	if (ip.version_class >> 4 != 6)
		return PASS_MALFORMED;
	copy_ipv6(p, &ip);
	next = ip.next;
	for (int i = 0; i <= MAX_EXT_HEADERS; i++) {
		struct exthdr ext;

		if (next == NEXT_TCP) {
			if (load_tcp(skb, at, p))
				return UNDECIDED;
			if (i == 0)
				return PASS_TRUNCATED;
			p->hidden = 1;
			return UNDECIDED;
		}
		if (!is_ext_header(next))
			return PASS_NOT_TCP;
		if (i == MAX_EXT_HEADERS || !load(skb, at, &ext, sizeof(ext))) {
			p->hidden = 1;
			return UNDECIDED;
		}
		at += ext_size(&ext, next, &offset);
		if (offset)
			return PASS_FRAGMENT;
		next = ext.next;
	}
	return PASS_TRUNCATED;
}

static __always_inline enum reason parse_bare(struct __sk_buff *skb, struct packet *p)
{
	if (skb->protocol == ETH_P_IP_BE)
		return load_ipv4(skb, p);
	if (skb->protocol == ETH_P_IPV6_BE)
		return load_ipv6(skb, p);
	/* Pass: MPLS, or what a driver keeps to itself. */
	return PASS_NOT_IP;
}
