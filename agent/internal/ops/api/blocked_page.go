package api

import (
	"context"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/detect/allowlist"
	"github.com/mxshield/mxshield/agent/internal/detect/dnslist"
	"github.com/mxshield/mxshield/agent/internal/detect/mtareject"
	"github.com/mxshield/mxshield/agent/internal/enforce/datapath"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
	"github.com/mxshield/mxshield/agent/internal/lib/task"
	"github.com/mxshield/mxshield/agent/internal/ops/diagnose"
	"github.com/mxshield/mxshield/agent/internal/ops/reputation"
	"github.com/mxshield/mxshield/agent/internal/ops/responder"
	"github.com/mxshield/mxshield/agent/internal/pipeline"
	"github.com/mxshield/mxshield/agent/internal/store"
	"github.com/mxshield/mxshield/bpf"
)

// This file serves the public page for blocked senders. Its responses contain only what the operator configured for
// that page and information that is public anyway.

// PublicOptions holds the dependencies of PublicHandler.
type PublicOptions struct {
	Config     *config.Config
	Log        *slog.Logger
	State      *store.Writer
	Table      *block.Table
	Shield     *bpf.Shield // nil in dry-run mode
	Attachment *datapath.Attachment
	Pipeline   *pipeline.Pipeline
	Resolver   *resolve.Resolver
	Lists      *pipeline.DNSLists
	MTARejects *mtareject.Tracker // nil if dns.lists is set
	MXs        *allowlist.OwnMXs
	Page       *responder.Page // nil unless blocked_page is set
	Editor     *Editor
}

// PublicHandler serves the page for blocked senders.
type PublicHandler struct{ opts PublicOptions }

// NewPublicHandler returns a new PublicHandler that uses the dependencies in o.
func NewPublicHandler(o PublicOptions) *PublicHandler { return &PublicHandler{o} }

// Policy returns the public summary of how this host blocks senders, based on its config.
func (h *PublicHandler) Policy() (control.Policy, error) {
	c := h.opts.Config
	if err := h.opts.Page.CheckEnabled(); err != nil {
		return control.Policy{}, err
	}
	p := control.Policy{
		Page: c.BlockedPage, Contact: c.TellBlocked.Contact, Spam: c.Report.From, Reports: c.Report.From != "" || c.AbuseIPDB.Report,
		Passes: h.opts.Attachment.OffMarker() != nil || c.DryRun, First: int(c.Block.Duration.Hours()), Longest: int(c.Block.MaxDuration.Hours()),
		Longer: len(c.Feeds) > 0 || c.DNS.BeforeAccept,
	}
	add := func(zone string) {
		if name, page := dnslist.Publisher(zone); name != "" && !slices.ContainsFunc(p.Lists, func(l control.PublicList) bool { return l.Name == name }) {
			p.Lists = append(p.Lists, control.PublicList{Name: name, URL: page})
		}
	}
	if e := h.opts.Lists.Engine(); e != nil {
		for _, z := range e.Status().Zones {
			if z.IPv4.State != dnslist.Suspended {
				add(z.Zone)
			}
		}
	}
	if h.opts.MTARejects != nil {
		for _, l := range h.opts.MTARejects.Status() {
			if l.CanBlock {
				add(l.Zone)
			}
		}
	}
	for _, f := range c.Feeds {
		if name, page := config.FeedPublisher(f); name == "" {
			p.OwnList = true
		} else if !slices.ContainsFunc(p.Lists, func(l control.PublicList) bool { return l.Name == name }) {
			p.Lists = append(p.Lists, control.PublicList{Name: name, URL: page})
		}
	}
	return p, nil
}

// ReadMessage determines from a bounce message which server rejected the mail. It queries neither DNS nor the logs, so
// it reveals nothing about the addresses that a visitor submits.
func (h *PublicHandler) ReadMessage(text string) (m control.MessageAnswer, err error) {
	if err := h.opts.Page.CheckEnabled(); err != nil {
		return m, err
	}
	m.Verdict = control.VerdictUnclear
	q := diagnose.ParseQuestion(text)
	domains, addrs := h.opts.MXs.DomainsAndAddrs()
	hosts := h.opts.MXs.Hosts()
	takesMail := func(name string) bool {
		return slices.ContainsFunc(domains, func(own string) bool { return diagnose.InDomain(name, own) })
	}
	if token := h.opts.Page.FindToken(text); token != "" {
		m.Verdict, m.Link = control.VerdictLink, token
		if len(q.From) > 0 {
			if domain, ok := diagnose.DomainOf(q.From[0]); ok && !takesMail(domain) {
				m.Domain = domain
			}
		}
		return m, nil
	}
	forUs := func(mailbox string) bool { domain, ok := diagnose.DomainOf(mailbox); return ok && takesMail(domain) }
	toUs := slices.ContainsFunc(q.To, forUs)
	if len(q.To) == 0 { // the text does not distinguish senders from recipients
		toUs = slices.ContainsFunc(q.Unclassified, forUs) || slices.ContainsFunc(q.Names, takesMail)
	}
	for _, r := range q.Rejections {
		if r.By.Name != "" && !strings.Contains(r.By.Name, ".") || r.Reply == "" && !r.NoResponse {
			continue // skip rejections that were pasted from a log, because the log could be any server's
		}
		ours := slices.Contains(addrs, r.By.Addr) || r.By.Name != "" && (takesMail(r.By.Name) || slices.Contains(hosts, r.By.Name)) || !r.By.Known() && toUs
		switch {
		case ours && r.NoResponse:
			m.Verdict = control.VerdictSilent
		case ours && diagnose.IsUnknownRecipient(r.Kind, r.Reply):
			m.Verdict = control.VerdictNobody
		case ours:
			m.Verdict, m.Reply = control.VerdictReply, r.Reply
		case r.By.Known() && m.Verdict == control.VerdictUnclear:
			m.Verdict, m.By = control.VerdictElsewhere, r.By.String()
			continue // the text may describe several delivery attempts
		default:
			continue
		}
		m.By = ""
		return m, nil
	}
	return m, nil
}

// AboutVisitor reports whether the IP address of the page's visitor is blocked.
func (h *PublicHandler) AboutVisitor(a netip.Addr) (v control.VisitorAnswer, err error) {
	if err := h.opts.Page.CheckEnabled(); err != nil {
		return v, err
	}
	now := time.Now()
	source := h.opts.Page.SourceOf(a)
	if v.OwnBlock = h.opts.Page.BlockInfo(source, now); v.Blocked && !v.Passes {
		link := h.opts.Page.Link(a, v.Until)
		v.Link = link[strings.LastIndexByte(link, '/')+1:]
	}
	return v, nil
}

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
	return h.opts.Page.CheckSender(t.Source, domain, now, func() control.SenderCheck { return h.checkSender(ctx, t.Source, domain) })
}

func (h *PublicHandler) checkSender(ctx context.Context, source netip.Prefix, domain string) (c control.SenderCheck) {
	a := source.Addr()
	var lookups task.Group
	lookups.Go(func() {
		names := h.opts.Resolver.FCrDNS(ctx, a)
		if c.RDNS = names.State.String(); len(names.Verified) > 0 {
			c.Name = names.Verified[0]
		} else if len(names.Claimed) > 0 {
			c.Name = names.Claimed[0]
		}
		if domain != "" {
			c.Domain = domain
			c.SPF, _ = reputation.CheckSPF(ctx, h.opts.Resolver, a, domain)
		}
	})
	var answers []dnslist.Answer
	if e := h.opts.Lists.Engine(); e != nil && !slices.ContainsFunc(e.Status().Zones, func(z dnslist.ZoneStatus) bool { return 2*z.BudgetLeft < z.DailyBudget }) {
		// Query the DNSBLs only while at least half of each daily quota remains, to reserve the rest for filtering.
		answers = e.Report(ctx, a)
	}
	if h.opts.MTARejects != nil {
		answers = append(answers, h.opts.MTARejects.Report(ctx, a)...)
	}
	var lists []control.PublicList
	queried, clean := false, map[uint16]bool{}
	for _, r := range answers {
		queried = queried || r.Result != dnslist.Unknown
		n := dnslist.ListNumber(r.Zone)
		was, again := clean[n]
		clean[n] = r.Result == dnslist.Clean && (was || !again)
		if name, page := dnslist.Publisher(r.Zone); r.Result == dnslist.Listed && name != "" {
			if r.DelistURL != "" {
				page = r.DelistURL
			}
			lists = append(lists, control.PublicList{Name: name, URL: page})
		}
	}
	c.Helo = lastHeloName(h.opts.Pipeline.SampleLines(a))
	lookups.Wait()
	c.Asked, c.Lists = queried, lists
	now := time.Now()
	by := h.opts.Table.Decide(source, now)
	if by.Drop && by.By != nil {
		c.Tries = datapath.DropCount(h.opts.Shield, by.By.Prefix) > 0
		if by.By.List != 0 && clean[by.By.List] {
			c.Ended = h.unblockDelisted(source, by.By, now)
		}
	}
	return c
}

// lastHeloName returns the HELO name from the last log line that has one in Postfix's format.
func lastHeloName(lines []string) (name string) {
	for _, line := range lines {
		if i := strings.LastIndex(line, " helo=<"); i >= 0 && strings.HasSuffix(line, ">") {
			name = line[i+len(" helo=<") : len(line)-1]
		}
	}
	return name
}

// unblockDelisted removes a block that was based solely on a DNSBL listing, and reports whether the source is now
// unblocked.
func (h *PublicHandler) unblockDelisted(source netip.Prefix, by *block.Entry, now time.Time) bool {
	// Scripts may compare who in the audit trail, so it must not change.
	const who, why = "the check of the blocked sender", "no longer listed on the DNSBL"
	r, err := h.opts.Editor.applyEntry(who, block.Entry{Prefix: source, Kind: block.Clear, Cause: by.Cause, Hits: 1, Until: now, Reason: why}, now)
	if err != nil {
		return false
	}
	h.opts.State.LogManual(who, "unblock", source, why)
	if err := h.opts.State.Sync(r.Entry); err != nil {
		// The unblock is in effect even though it was not persisted.
		h.opts.Log.Warn("cannot save the unblock of a delisted client to the state file", "error", err)
	}
	return !h.opts.Table.Decide(source, time.Now()).Drop
}
