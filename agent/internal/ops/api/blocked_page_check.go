package api

import (
	"cmp"
	"context"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/config/dnsbl"
	"github.com/mxshield/mxshield/agent/internal/detect/dnslist"
	"github.com/mxshield/mxshield/agent/internal/enforce/datapath"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
	"github.com/mxshield/mxshield/agent/internal/lib/task"
	"github.com/mxshield/mxshield/agent/internal/ops/diagnose"
	"github.com/mxshield/mxshield/agent/internal/ops/reputation"
)

// This file runs the DNS checks that the page for blocked senders shows, and lifts the block of a delisted sender.

const (
	senderCheckTimeout = 7 * time.Second // shorter than the time that the web server waits for the result
	// maxSPFQueries limits the DNS queries for one SPF check. RFC 7208 permits more than 200, because each of ten mx
	// terms may have ten hosts.
	maxSPFQueries = 30
)

// CheckSender returns the public DNS data of a blocked mail server: DNSBL listings, reverse DNS and SPF. If the block
// was caused solely by a DNSBL that no longer lists the server, CheckSender removes it.
func (h *PublicHandler) CheckSender(ctx context.Context, token, domain string) (c control.SenderCheck, err error) {
	now := time.Now()
	t, err := h.opts.Page.VerifyToken(token, now)
	if err != nil {
		return c, err
	}
	if name, ok := resolve.NormalizeHostName(domain); ok && strings.Contains(name, ".") {
		domain = name
	} else {
		domain = ""
	}
	if logged := h.loggedAddrs(t.Source); len(logged) > 0 {
		t.Source = block.SourceOf(logged[len(logged)-1], 128)
	}
	var blockedAt time.Time
	tries := false
	if d := h.opts.Table.Decide(t.Source, now); d.Drop && d.By != nil {
		tries = datapath.DropCount(h.opts.Shield, d.By.Prefix) > 0
		if !d.By.Since.After(now) { // a peer's clock may be ahead
			blockedAt = d.By.Since
		}
	}
	if !t.Source.IsSingleIP() {
		return control.SenderCheck{Tries: tries}, nil // DNS has no data about a /64
	}
	ended := false
	c, err = h.opts.Page.CheckSender(t, domain, blockedAt, now, func() control.SenderCheck {
		c, answers := h.queryDNS(ctx, t.Source.Addr(), domain)
		ended = h.unblockIfDelisted(t.Source, answers)
		return c
	})
	c.Tries = tries
	c.Ended = ended
	return c, err
}

// queryDNS checks the address a. It also returns the answers of the DNSBLs.
func (h *PublicHandler) queryDNS(ctx context.Context, a netip.Addr, domain string) (c control.SenderCheck, answers []dnslist.Answer) {
	ctx, cancel := context.WithTimeout(ctx, senderCheckTimeout)
	defer cancel()
	var lookups task.Group
	lookups.Go(func() { answers = h.queryDNSBLs(ctx, a) })
	names := h.opts.Resolver.FCrDNS(ctx, a)
	c.RDNS = names.State.String()
	if len(names.Verified) > 0 {
		c.Name = names.Verified[0]
	} else if len(names.Claimed) > 0 {
		c.Name = names.Claimed[0]
	}
	if domain != "" {
		r := &spfResolver{resolver: h.opts.Resolver, names: names}
		if result, _ := reputation.CheckSPF(ctx, r, a, domain); r.queries <= maxSPFQueries {
			c.SPF = result
		}
	}
	c.Address, c.Domain, c.Helo = a, domain, h.lastHeloName(a)
	lookups.Wait()
	addDNSBLResults(&c, answers)
	return c, answers
}

// spfResolver is the resolver for one SPF check. It fails after maxSPFQueries queries.
type spfResolver struct {
	resolver *resolve.Resolver
	names    resolve.Names // reverse DNS of the checked address
	queries  int
}

func (r *spfResolver) Lookup(ctx context.Context, name string, qtype uint16) (resolve.Answer, error) {
	r.queries++
	if r.queries > maxSPFQueries {
		return resolve.Answer{}, resolve.ErrBusy
	}
	return r.resolver.Lookup(ctx, name, qtype)
}

func (r *spfResolver) FCrDNS(context.Context, netip.Addr) resolve.Names { return r.names }

// queryDNSBLs returns the answers of the configured DNSBLs and of those that the MTA uses.
func (h *PublicHandler) queryDNSBLs(ctx context.Context, a netip.Addr) (answers []dnslist.Answer) {
	if e := h.opts.Lists.Engine(); e != nil {
		// Query the DNSBLs only while at least half of each daily quota remains, to reserve the rest for filtering.
		if slices.ContainsFunc(e.Status().Zones, func(z dnslist.ZoneStatus) bool { return 2*z.BudgetLeft < z.DailyBudget }) {
			answers = []dnslist.Answer{{Result: dnslist.Unknown}}
		} else {
			answers = slices.DeleteFunc(e.Report(ctx, a), func(r dnslist.Answer) bool { return h.isDNSWL(r.Zone) })
		}
	}
	return append(answers, h.opts.MTARejects.Report(ctx, a)...)
}

// isDNSWL reports whether the configured list with the given name can only lower a score.
func (h *PublicHandler) isDNSWL(name string) bool {
	return slices.ContainsFunc(h.opts.ConfiguredLists, func(l dnsbl.List) bool {
		return l.Name == name && slices.ContainsFunc(l.Codes, func(c dnsbl.Code) bool { return c.Points < 0 }) &&
			!slices.ContainsFunc(l.Codes, func(c dnsbl.Code) bool { return c.Points > 0 })
	})
}

// addDNSBLResults summarizes the answers of the DNSBLs in c. It copies no zone name and no text from a DNSBL, because
// these may be private or contain an access key.
func addDNSBLResults(c *control.SenderCheck, answers []dnslist.Answer) {
	for _, r := range answers {
		c.Incomplete = c.Incomplete || r.Result == dnslist.Unknown
		c.Asked = c.Asked || r.Result != dnslist.NoIPv6
		if r.Result != dnslist.Listed {
			continue
		}
		name, site := dnsbl.Publisher(r.Zone)
		if l := (control.PublicList{Name: name, URL: cmp.Or(r.DelistURL, site)}); name == "" {
			c.OtherList = true
		} else if !slices.Contains(c.Lists, l) {
			c.Lists = append(c.Lists, l)
		}
	}
	c.Asked = c.Asked && !c.Incomplete
}

// sampleLines returns log lines with offences by the client that contains a.
func (h *PublicHandler) sampleLines(a netip.Addr) []string {
	if lines := h.opts.History.Samples(h.opts.Block.SourceOf(a)); len(lines) > 0 {
		return lines
	}
	if e := h.opts.Evidence.Stored(h.opts.Block.SourceOf(a)); e != nil { // after a restart
		return e.Samples
	}
	return nil
}

// loggedAddrs returns the addresses in an IPv6 network that appear in its sample log lines, oldest first. It returns
// nil for a single address.
func (h *PublicHandler) loggedAddrs(network netip.Prefix) (list []netip.Addr) {
	if network.IsSingleIP() {
		return nil
	}
	for _, line := range h.sampleLines(network.Addr()) {
		addrs := diagnose.ParseQuestion(line).Addrs
		if i := slices.IndexFunc(addrs, network.Contains); i >= 0 {
			list = append(list, addrs[i])
		}
	}
	return list
}

// lastHeloName returns the HELO name from the last log line about a that has one in Postfix's format.
func (h *PublicHandler) lastHeloName(a netip.Addr) (name string) {
	for _, line := range h.sampleLines(a) {
		if i := strings.LastIndex(line, " helo=<"); i >= 0 && strings.HasSuffix(line, ">") && strings.Contains(line[:i], "["+a.String()+"]") {
			name = line[i+len(" helo=<") : len(line)-1]
		}
	}
	return name
}

// cleanLists returns the numbers of the DNSBLs that have answered that they do not list an address.
func cleanLists(answers []dnslist.Answer) map[uint16]bool {
	clean := map[uint16]bool{}
	for _, r := range answers {
		zones := []string{r.Zone}
		if l, err := dnsbl.NewMTAList(r.Zone); err == nil && l.ResidentialZone() != "" {
			zones = append(zones, l.ResidentialZone()) // blocks of residential addresses are attributed to this zone
		}
		for _, zone := range zones {
			n := dnsbl.ListNumber(zone)
			was, again := clean[n]
			clean[n] = r.Result == dnslist.Clean && (was || !again)
		}
	}
	return clean
}

// isDelisted reports whether every block that applies to the address sender is a block of that address alone, by a
// DNSBL that no longer lists it. The answers say nothing about a block of a network, because another address may have
// caused it.
func (h *PublicHandler) isDelisted(sender netip.Prefix, answers []dnslist.Answer, now time.Time) bool {
	clean := cleanLists(answers)
	return !slices.ContainsFunc(h.opts.Table.CoveringBlocks(sender, now), func(e block.Entry) bool {
		if e.List == 0 {
			return true
		}
		return h.opts.Table.RejectsByList(e.List) && (e.Prefix != sender || !clean[e.List])
	})
}

// unblockIfDelisted removes the blocks of an address that were based solely on DNSBL listings that have ended. It
// reports whether it has unblocked the address.
func (h *PublicHandler) unblockIfDelisted(sender netip.Prefix, answers []dnslist.Answer) bool {
	now := time.Now()
	d := h.opts.Table.Decide(sender, now)
	if !d.Drop || d.By == nil || d.By.List == 0 || !h.isDelisted(sender, answers, now) {
		return false
	}
	// Scripts may compare who in the audit trail, so it must not change.
	const who, why = "the check of the blocked sender", "no longer listed on the DNSBL"
	r, err := h.opts.Editor.applyEntry(who, block.Entry{
		Prefix: sender,
		Kind:   block.Clear,
		Cause:  d.By.Cause,
		Hits:   1,
		Reason: why,
	}, now)
	if err != nil {
		return false
	}
	h.opts.State.LogManual(who, "unblock", sender, why)
	if err := h.opts.State.Sync(r.Entry); err != nil {
		// The unblock is in effect even though it was not persisted.
		h.opts.Log.Warn("cannot save the unblock of a delisted client to the state file", "error", err)
	}
	return !h.opts.Table.Decide(sender, time.Now()).Drop
}
