package replay

import (
	"encoding/binary"
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/detect/policy"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// This file scores the events of a replay and indexes the resulting blocks by address.

// scoreEvent scores one event and applies the resulting verdict, if any.
func (r *replay) scoreEvent(e *maillog.Event) {
	at := e.Time
	if at.IsZero() {
		at = r.now
	}
	if r.firstEventAt.IsZero() {
		r.firstEventAt = at
		r.scorer.SetInstallTime(at)
	}
	if at.After(r.now) {
		r.now = at
	}
	r.countUsage(e, at)
	v := &r.verdict
	ok := r.scorer.ObserveInto(e, at, v)
	r.notices = append(r.notices, r.scorer.DrainNotices()...)
	if ok {
		r.applyVerdict(v, e.Source, at)
	} else {
		v = nil
	}
	if e.Kind == maillog.AuthFailure && isInternal(e.Source) {
		r.countProxyFailures(e.Source, e.Count, v)
	}
	r.checkDistributedBruteForce(e, at)
	r.trackDNSBLRejects(e, at)
}

// trackDNSBLRejects records the clients that the MTA has rejected because of a DNSBL in more than one session. It
// cannot see where a session ends, because handleLine drops disconnect events.
func (r *replay) trackDNSBLRejects(e *maillog.Event, at time.Time) {
	if r.dnsblRejects == nil {
		return
	}
	r.dnsblRejects.Observe(e, false, at, at)
	for x, ok := r.dnsblRejects.NextAssumedRejection(); ok; x, ok = r.dnsblRejects.NextAssumedRejection() {
		acc, _ := r.scorer.Lookup(x.Source, at)
		if acc.Evidence.Accepted > 0 || acc.Evidence.Logins > 0 || r.table.Decide(r.sourcePrefix(x.Source), at).Never != nil {
			continue
		}
		if r.unconfirmedDNSBLClients[x.Description] == nil {
			r.unconfirmedDNSBLClients[x.Description] = map[netip.Addr]bool{}
		}
		r.unconfirmedDNSBLClients[x.Description][x.Source] = true
	}
}

// applyVerdict runs a verdict through the policy and records the resulting block or exemption.
func (r *replay) applyVerdict(v *score.Verdict, source netip.Addr, at time.Time) {
	o := r.policy.Evaluate(&policy.Case{Verdict: v, Source: source, Now: at})
	if o.Gate != "" || o.Err != nil {
		if r.exemptSources[v.Prefix] == nil {
			r.exemptSources[v.Prefix] = newExemptSource(&o, v.Prefix, v.Cause, at, v.Evidence.Describe())
		}
		return
	}
	b := &simulatedBlock{
		Prefix: v.Prefix, Cause: v.Cause, Scope: v.Scope, BlockedAt: at.UTC(), FirstOffence: v.Evidence.First, Until: v.Until,
		Evidence: v.Evidence.Describe(), Rules: v.Evidence.Reason(), source: source, isNetwork: v.Prefix != v.Source, shortened: v.Shortened,
	}
	r.estimateUsage(source, &v.Evidence)
	if b.FirstOffence.IsZero() { // with very many sources, the scorer may have evicted the time of the first offence
		b.FirstOffence = at.UTC()
	}
	b.SecondsToBlock = max(0, at.Sub(b.FirstOffence).Seconds())
	r.blocks = append(r.blocks, b)
	r.indexBlock(b)
}

// indexBlock adds a block to the index that coveringBlocks searches.
func (r *replay) indexBlock(b *simulatedBlock) {
	r.blockByPrefix[b.Prefix], r.hasNetworkBlock = b, r.hasNetworkBlock || b.isNetwork
	r.lastLookup.addr, r.newestBlock = netip.Addr{}, b
	a, hosts := b.Prefix.Addr(), 1
	if a.Is4() {
		hosts = 1 << (32 - b.Prefix.Bits()) // at most 256 addresses, because the widest IPv4 block is a /24
	}
	for range hosts {
		x := blockFilterHash(a)
		r.blockFilter[x/64] |= 1 << (x % 64)
		a = a.Next()
	}
}

// narrowestBlock returns the narrowest block that covers an address, or nil.
func (r *replay) narrowestBlock(a netip.Addr) *simulatedBlock {
	if list := r.coveringBlocks(a); len(list) > 0 {
		return list[0]
	}
	return nil
}

// coveringBlocks returns the blocks whose prefix contains the address a, narrowest first. For each prefix it returns
// the latest block, even if that has expired. The slice is valid until the next call.
func (r *replay) coveringBlocks(a netip.Addr) []*simulatedBlock {
	if x := blockFilterHash(a); r.blockFilter[x/64]>>(x%64)&1 == 0 {
		return nil
	}
	if a == r.lastLookup.addr {
		return r.lastLookup.blocks
	}
	r.lastLookup.addr, r.lastLookup.blocks = a, r.lastLookup.blocks[:0]
	widths := []int{128, 64, 56, 48}
	if a.Is4() {
		if widths = []int{32, 24}; !r.hasNetworkBlock {
			widths = widths[:1]
		}
	}
	for _, bits := range widths {
		if p, _ := a.Prefix(bits); r.blockByPrefix[p] != nil {
			r.lastLookup.blocks = append(r.lastLookup.blocks, r.blockByPrefix[p])
		}
	}
	return r.lastLookup.blocks
}

// blockFilterBits is the size of a Bloom filter with one hash function, which holds each blocked IPv4 address and each
// IPv6 /48 that overlaps a block. The filter saves a map lookup for most sources.
const blockFilterBits = 1 << 18

func blockFilterHash(a netip.Addr) uint64 {
	b := a.As16()
	x := binary.BigEndian.Uint64(b[:]) >> 16
	if a.Is4() {
		x = uint64(binary.BigEndian.Uint32(b[12:]))
	}
	return x * 0x9e3779b97f4a7c15 >> (64 - 18)
}

func (r *replay) sourcePrefix(a netip.Addr) netip.Prefix {
	return block.SourceOf(a, r.cfg.Block.IPv6Prefix)
}
