/* SPDX-License-Identifier: GPL-2.0 OR BSD-2-Clause */
/*
 * This file parses packets whose headers cannot be read in place, by copying each header with a helper. The results are
 * the same as in packet.h, for the same reasons. There are two kinds of such packets:
 *
 * - Packets on interfaces without an Ethernet header: WireGuard, PPP, tun, GRE and 6in4. The protocol is taken from the
 *   skb. The start of the skb's data varies: it is the IP header for tun, and the outer IP header for tunnels that leave
 *   the skb's MAC header there (ipip6_rcv in net/ipv6/sit.c, __ipgre_rcv in net/ipv4/ip_gre.c). All reads therefore
 *   start at the network header, which is always the inner IP header.
 * - XDP packets whose headers are not all in the first buffer. With jumbo frames, mlx5 leaves that buffer empty
 *   (mlx5e_skb_from_cqe_mpwrq_nonlinear in en_rx.c).
 */
#pragma once
#include "packet.h"

/* A reader copies bytes from a packet. Exactly one of skb and xdp is used, as selected by the constant is_xdp. */
struct reader {
	int is_xdp;
	struct __sk_buff *skb;
	struct xdp_md *xdp;
	__u32 start;	/* offset of the IP header in an XDP packet */
};

/* load_bytes copies from an offset that counts from the IP header. It returns 0 if the packet is too short. */
static __always_inline int load_bytes(const struct reader *r, __u32 pos, void *to, __u32 size)
{
	if (r->is_xdp)
		return !bpf_xdp_load_bytes(r->xdp, r->start + pos, to, size);
	return !bpf_skb_load_bytes_relative(r->skb, pos, to, size, BPF_HDR_START_NET);
}

/*
 * load_tcp reads the ports, and the flags in the same way as read_tcp_flags(). It returns 0 if the ports are
 * unreadable.
 */
static __always_inline int load_tcp(const struct reader *r, __u32 pos, __u32 segment_size, struct packet *p)
{
	__u8 tcp[TCP_FLAGS + 1] = {};

	p->flags = TCP_SYN;
	if (load_bytes(r, pos, tcp, sizeof(tcp)))
		set_tcp_flags(p, tcp, segment_size);
	else if (!load_bytes(r, pos, tcp, sizeof(struct tcpports)))
		return 0;
	p->dst_port = ((struct tcpports *)tcp)->dst;
	p->src_port = ((struct tcpports *)tcp)->src;
	return 1;
}

static __always_inline enum reason load_ipv4(const struct reader *r, struct packet *p)
{
	struct ipv4hdr ip;
	enum reason reason;

	if (!load_bytes(r, 0, &ip, sizeof(ip)))
		return PASS_TRUNCATED;
	reason = check_ipv4(&ip);
	if (reason != UNDECIDED)
		return reason;
	if (!load_tcp(r, (ip.version_ihl & 0x0f) * 4, ipv4_segment_size(&ip), p))
		return PASS_TRUNCATED;
	p->src[0] = ip.src;
	p->dst[0] = ip.dst;
	return UNDECIDED;
}

static __always_inline enum reason load_ipv6(const struct reader *r, struct packet *p)
{
	struct ipv6hdr ip;
	__u32 pos = sizeof(ip), offset;
	__u8 next;

	if (!load_bytes(r, 0, &ip, sizeof(ip)))
		return PASS_TRUNCATED;
	if (ip.version_class >> 4 != 6)
		return PASS_MALFORMED;
	copy_ipv6_addresses(p, &ip);
	next = ip.next;
	for (int i = 0; i <= MAX_EXT_HEADERS; i++) {
		struct exthdr ext;

		if (next == NEXT_TCP) {
			if (load_tcp(r, pos, ipv6_segment_size(&ip), p))
				return UNDECIDED;
			if (i == 0)
				return PASS_TRUNCATED;
			p->ports_hidden = 1;
			return UNDECIDED;
		}
		if (!is_ext_header(next))
			return PASS_NOT_TCP;
		if (i == MAX_EXT_HEADERS || !load_bytes(r, pos, &ext, sizeof(ext))) {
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

static __always_inline enum reason load_ip(const struct reader *r, __u16 proto, struct packet *p)
{
	if (proto == ETH_P_IP_BE)
		return load_ipv4(r, p);
	if (proto == ETH_P_IPV6_BE)
		return load_ipv6(r, p);
	/* Pass: the packet is ARP or MPLS, for example, or uses a driver-specific protocol. */
	return PASS_NOT_IP;
}

static __always_inline enum reason parse_raw_ip(struct __sk_buff *skb, struct packet *p)
{
	struct reader r = {.skb = skb};

	return load_ip(&r, skb->protocol, p);
}

static __always_inline enum reason parse_split_xdp(struct xdp_md *ctx, struct packet *p)
{
	struct reader r = {.is_xdp = 1, .xdp = ctx, .start = sizeof(struct ethhdr)};
	__u16 proto;

	/* The Ethernet header and each VLAN tag end with the next protocol. */
	for (int tags = 0;; tags++) {
		if (bpf_xdp_load_bytes(ctx, r.start - sizeof(proto), &proto, sizeof(proto)))
			return PASS_TRUNCATED;
		if (tags == MAX_VLAN_TAGS || !is_vlan(proto))
			return load_ip(&r, proto, p);
		r.start += sizeof(struct vlanhdr);
	}
}
