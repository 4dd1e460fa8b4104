/* SPDX-License-Identifier: GPL-2.0 OR BSD-2-Clause */
/*
 * This file parses packets on interfaces without an Ethernet header: WireGuard, PPP, tun, GRE and 6in4.
 *
 * The protocol is taken from the skb. The start of the skb's data varies: it is the IP header for tun, and the outer IP
 * header for tunnels that leave the skb's MAC header there (ipip6_rcv in net/ipv6/sit.c, __ipgre_rcv in
 * net/ipv4/ip_gre.c). All reads therefore use bpf_skb_load_bytes_relative and start at the network header, which is
 * always the inner IP header. That helper also reads beyond the linear part.
 *
 * The results are the same as in packet.h, for the same reasons.
 */
#pragma once
#include "packet.h"

static __always_inline int load_bytes(struct __sk_buff *skb, __u32 pos, void *to, __u32 size)
{
	return !bpf_skb_load_bytes_relative(skb, pos, to, size, BPF_HDR_START_NET);
}

/*
 * load_tcp reads the ports, and the flags in the same way as read_tcp_flags(). It returns 0 if the ports are
 * unreadable.
 */
static __always_inline int load_tcp(struct __sk_buff *skb, __u32 pos, struct packet *p)
{
	__u8 tcp[TCP_FLAGS + 1] = {};

	p->flags = TCP_SYN;
	if (load_bytes(skb, pos, tcp, sizeof(tcp)))
		p->flags = tcp[TCP_FLAGS];
	else if (!load_bytes(skb, pos, tcp, sizeof(struct tcpports)))
		return 0;
	p->dst_port = ((struct tcpports *)tcp)->dst;
	p->src_port = ((struct tcpports *)tcp)->src;
	return 1;
}

static __always_inline enum reason load_ipv4(struct __sk_buff *skb, struct packet *p)
{
	struct ipv4hdr ip;
	enum reason reason;

	if (!load_bytes(skb, 0, &ip, sizeof(ip)))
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
	__u32 pos = sizeof(ip), offset;
	__u8 next;

	if (!load_bytes(skb, 0, &ip, sizeof(ip)))
		return PASS_TRUNCATED;
	if (ip.version_class >> 4 != 6)
		return PASS_MALFORMED;
	copy_ipv6_addresses(p, &ip);
	next = ip.next;
	for (int i = 0; i <= MAX_EXT_HEADERS; i++) {
		struct exthdr ext;

		if (next == NEXT_TCP) {
			if (load_tcp(skb, pos, p))
				return UNDECIDED;
			if (i == 0)
				return PASS_TRUNCATED;
			p->ports_hidden = 1;
			return UNDECIDED;
		}
		if (!is_ext_header(next))
			return PASS_NOT_TCP;
		if (i == MAX_EXT_HEADERS || !load_bytes(skb, pos, &ext, sizeof(ext))) {
			p->ports_hidden = 1;
			return UNDECIDED;
		}
		pos += ext_header_size(&ext, next, &offset);
		if (offset)
			return PASS_FRAGMENT;
		next = ext.next;
	}
	return PASS_TRUNCATED;
}

static __always_inline enum reason parse_raw_ip(struct __sk_buff *skb, struct packet *p)
{
	if (skb->protocol == ETH_P_IP_BE)
		return load_ipv4(skb, p);
	if (skb->protocol == ETH_P_IPV6_BE)
		return load_ipv6(skb, p);
	/* Pass: the packet is MPLS or uses a driver-specific protocol. */
	return PASS_NOT_IP;
}
