package bpf

import (
	"fmt"

	"github.com/cilium/ebpf"
)

// Reason is the reason why a packet passed or was dropped. Every packet is counted under exactly one reason. c/reason.h
// describes them.
type Reason uint32

const (
	PassNotIP      = Reason(shieldReasonPASS_NOT_IP)       // ARP, LLDP, a third VLAN tag, and so on
	PassMalformed  = Reason(shieldReasonPASS_MALFORMED)    // invalid IP version or header length
	PassTruncated  = Reason(shieldReasonPASS_TRUNCATED)    // the packet ends before the TCP ports
	PassNotTCP     = Reason(shieldReasonPASS_NOT_TCP)      // another IP protocol
	PassFragment   = Reason(shieldReasonPASS_FRAGMENT)     // an IP fragment other than the first
	PassOtherPort  = Reason(shieldReasonPASS_OTHER_PORT)   // the port is not protected
	PassNotBlocked = Reason(shieldReasonPASS_NOT_BLOCKED)  // the source is in no table
	PassExpired    = Reason(shieldReasonPASS_EXPIRED)      // the block has expired
	PassOutOfScope = Reason(shieldReasonPASS_OUT_OF_SCOPE) // the block does not cover this port
	PassHole       = Reason(shieldReasonPASS_HOLE)         // an exception to a block, or a trial connection
	PassExtHeaders = Reason(shieldReasonPASS_EXT_HEADERS)  // IPv6 headers hide the ports; source not blocked
	DropExact      = Reason(shieldReasonDROP_EXACT)        // blocked IPv4 address or IPv6 /64
	DropCIDR       = Reason(shieldReasonDROP_CIDR)         // the source is in a blocked CIDR
	DropExtHeaders = Reason(shieldReasonDROP_EXT_HEADERS)  // IPv6 headers hide the ports; source blocked
	PassExempt     = Reason(shieldReasonPASS_EXEMPT)       // the destination address is exempt

	DropLimitedSource = Reason(shieldReasonDROP_LIMITED_SOURCE) // SYN above the rate limit per source
	DropLimitedTotal  = Reason(shieldReasonDROP_LIMITED_TOTAL)  // SYN above the total rate limit
	DropHeld          = Reason(shieldReasonDROP_HELD)           // delayed first SYN of a new source
	DropStranger      = Reason(shieldReasonDROP_STRANGER)       // rejected by admission control in a flood
	PassAnswered      = Reason(shieldReasonPASS_ANSWERED)       // redirected to the SMTP responder

	reasonCount = int(shieldReasonREASONS)
)

var reasonNames = [reasonCount]string{
	PassNotIP:      "pass_not_ip",
	PassMalformed:  "pass_malformed",
	PassTruncated:  "pass_truncated",
	PassNotTCP:     "pass_not_tcp",
	PassFragment:   "pass_fragment",
	PassOtherPort:  "pass_other_port",
	PassNotBlocked: "pass_not_blocked",
	PassExpired:    "pass_expired",
	PassOutOfScope: "pass_out_of_scope",
	PassHole:       "pass_hole",
	PassExtHeaders: "pass_ext_headers",
	DropExact:      "drop_exact",
	DropCIDR:       "drop_cidr",
	DropExtHeaders: "drop_ext_headers",
	PassExempt:     "pass_exempt",

	DropLimitedSource: "drop_limited_source",
	DropLimitedTotal:  "drop_limited_total",
	DropHeld:          "drop_held",
	DropStranger:      "drop_stranger",
	PassAnswered:      "pass_answered",
}

// String returns the name of the reason as used in JSON, metrics and logs.
func (r Reason) String() string {
	if int(r) < len(reasonNames) {
		return reasonNames[r]
	}
	return fmt.Sprintf("reason_%d", uint32(r))
}

// Drop reports whether a packet with this reason is dropped.
func (r Reason) Drop() bool {
	switch r {
	case DropExact, DropCIDR, DropExtHeaders, DropLimitedSource, DropLimitedTotal, DropHeld, DropStranger:
		return true
	}
	return false
}

// Counters holds the number of packets per [Reason] since the maps were created. The counts survive restarts of the
// agent. The index is the Reason:
//
//	for i, n := range c { fmt.Println(bpf.Reason(i), n) }
type Counters [reasonCount]uint64

// Drops returns the number of dropped packets.
func (c Counters) Drops() (n uint64) {
	for r, v := range c {
		if Reason(r).Drop() {
			n += v
		}
	}
	return n
}

// Packets returns the total number of packets.
func (c Counters) Packets() (n uint64) {
	for _, v := range c {
		n += v
	}
	return n
}

// read sums the counters of all CPUs.
func (c *Counters) read(m *ebpf.Map) error {
	for i := range c {
		var perCPU []uint64
		if err := m.Lookup(uint32(i), &perCPU); err != nil {
			return fmt.Errorf("read counter %s: %w", Reason(i), err)
		}
		for _, n := range perCPU {
			c[i] += n
		}
	}
	return nil
}
