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

// This file answers the front of the page for blocked senders, which anybody may read. It says nothing that the operator did not write for it,
// or that everybody can find out.

// PublicOptions holds the dependencies of PublicHandler.
type PublicOptions struct {
	Config     *config.Config
	Log        *slog.Logger
	State      *store.Writer
	Table      *block.Table
	Shield     *bpf.Shield // nil in a dry run
	Attachment *datapath.Attachment
	Pipeline   *pipeline.Pipeline
	Resolver   *resolve.Resolver
	Lists      *pipeline.DNSLists
	MTARejects *mtareject.Tracker // nil if dns.lists is set
	MXs        *allowlist.OwnMXs
	Page       *responder.Page // nil without blocked_page
	Editor     *Editor
}

// PublicHandler serves the page for blocked senders.
type PublicHandler struct{ o PublicOptions }

// NewPublicHandler returns a handler that uses the components in o.
func NewPublicHandler(o PublicOptions) *PublicHandler { return &PublicHandler{o} }

// Policy says what this host refuses, as its config has it now.
func (h *PublicHandler) Policy() (control.Policy, error) {
	c := h.o.Config
	if err := h.o.Page.There(); err != nil {
		return control.Policy{}, err
	}
	p := control.Policy{
		Page: c.BlockedPage, Contact: c.TellBlocked.Contact, Spam: c.Report.From, Reports: c.Report.From != "" || c.AbuseIPDB.Report,
		Passes: h.o.Attachment.Off() != nil || c.DryRun, First: int(c.Block.For.Hours()), Longest: int(c.Block.Max.Hours()),
		Longer: len(c.Feeds) > 0 || c.DNS.BeforeAccept,
	}
	add := func(zone string) {
		if name, page := dnslist.Publisher(zone); name != "" && !slices.ContainsFunc(p.Lists, func(l control.PublicList) bool { return l.Name == name }) {
			p.Lists = append(p.Lists, control.PublicList{Name: name, URL: page})
		}
	}
	if e := h.o.Lists.Engine(); e != nil {
		for _, z := range e.Status().Zones {
			if z.IPv4.State != dnslist.Suspended {
				add(z.Zone)
			}
		}
	}
	if h.o.MTARejects != nil {
		for _, l := range h.o.MTARejects.Status() {
			if l.Blocks {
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

// ReadMessage says who refused a mail, by the error message alone. It asks neither the DNS nor the logs, and so tells nobody anything about an
// address that he names.
func (h *PublicHandler) ReadMessage(text string) (m control.MessageAnswer, err error) {
	if err := h.o.Page.There(); err != nil {
		return m, err
	}
	m.Verdict = control.VerdictUnclear
	q := diagnose.ParseQuestion(text)
	domains, addrs := h.o.MXs.Ours()
	hosts := h.o.MXs.Hosts()
	takesMail := func(name string) bool {
		return slices.ContainsFunc(domains, func(own string) bool { return diagnose.Under(name, own) })
	}
	if word := h.o.Page.LinkIn(text); word != "" {
		m.Verdict, m.Link = control.VerdictLink, word
		if len(q.From) > 0 {
			if domain, ok := diagnose.DomainOf(q.From[0]); ok && !takesMail(domain) {
				m.Domain = domain
			}
		}
		return m, nil
	}
	forUs := func(mailbox string) bool { domain, ok := diagnose.DomainOf(mailbox); return ok && takesMail(domain) }
	toUs := slices.ContainsFunc(q.To, forUs)
	if len(q.To) == 0 { // it does not say who sends and who receives
		toUs = slices.ContainsFunc(q.Others, forUs) || slices.ContainsFunc(q.Names, takesMail)
	}
	for _, r := range q.Refusals {
		if r.By.Name != "" && !strings.Contains(r.By.Name, ".") || r.Reply == "" && !r.Silent {
			continue // a line of a log, which could be anybody's
		}
		ours := slices.Contains(addrs, r.By.Addr) || r.By.Name != "" && (takesMail(r.By.Name) || slices.Contains(hosts, r.By.Name)) || !r.By.Known() && toUs
		switch {
		case ours && r.Silent:
			m.Verdict = control.VerdictSilent
		case ours && diagnose.NoMailbox(r.Kind, r.Reply):
			m.Verdict = control.VerdictNobody
		case ours:
			m.Verdict, m.Reply = control.VerdictReply, r.Reply
		case r.By.Known() && m.Verdict == control.VerdictUnclear:
			m.Verdict, m.By = control.VerdictElsewhere, r.By.String()
			continue // the text may tell of several tries
		default:
			continue
		}
		m.By = ""
		return m, nil
	}
	return m, nil
}

// AboutVisitor says whether the address of who reads the page is blocked.
func (h *PublicHandler) AboutVisitor(a netip.Addr) (v control.VisitorAnswer, err error) {
	if err := h.o.Page.There(); err != nil {
		return v, err
	}
	now := time.Now()
	source := h.o.Page.SourceOf(a)
	if v.OwnBlock = h.o.Page.About(source, now); v.Blocked && !v.Passes {
		link := h.o.Page.Link(a, v.Until)
		v.Link = link[strings.LastIndexByte(link, '/')+1:]
	}
	return v, nil
}

// CheckSender says what others see of a blocked mail server. If only a DNS list led to its block, and does not name it any more, the block ends.
func (h *PublicHandler) CheckSender(ctx context.Context, word, domain string) (c control.SenderCheck, err error) {
	now := time.Now()
	t, err := h.o.Page.TokenOf(word, now)
	if err != nil {
		return c, err
	}
	if name, ok := resolve.HostName(domain); ok && strings.Contains(name, ".") {
		domain = name
	} else {
		domain = ""
	}
	return h.o.Page.Check(t.Source, domain, now, func() control.SenderCheck { return h.checkSender(ctx, t.Source, domain) })
}

func (h *PublicHandler) checkSender(ctx context.Context, source netip.Prefix, domain string) (c control.SenderCheck) {
	a := source.Addr()
	var lookups task.Group
	lookups.Go(func() {
		names := h.o.Resolver.FCrDNS(ctx, a)
		if c.RDNS = names.State.String(); len(names.Verified) > 0 {
			c.Name = names.Verified[0]
		} else if len(names.Claimed) > 0 {
			c.Name = names.Claimed[0]
		}
		if domain != "" {
			c.Domain = domain
			c.SPF, _ = reputation.SPF(ctx, h.o.Resolver, a, domain)
		}
	})
	var answers []dnslist.Answer
	if e := h.o.Lists.Engine(); e != nil && !slices.ContainsFunc(e.Status().Zones, func(z dnslist.ZoneStatus) bool { return 2*z.Left < z.Daily }) {
		answers = e.Report(ctx, a) // half of what a list allows is for the shield
	}
	if h.o.MTARejects != nil {
		answers = append(answers, h.o.MTARejects.Report(ctx, a)...)
	}
	var lists []control.PublicList
	asked, clean := false, map[uint16]bool{}
	for _, r := range answers {
		asked = asked || r.Says != dnslist.Unknown
		n := dnslist.ListNumber(r.Zone)
		was, again := clean[n]
		clean[n] = r.Says == dnslist.Clean && (was || !again)
		if name, page := dnslist.Publisher(r.Zone); r.Says == dnslist.Listed && name != "" {
			if r.Page != "" {
				page = r.Page
			}
			lists = append(lists, control.PublicList{Name: name, URL: page})
		}
	}
	c.Helo = heloIn(h.o.Pipeline.SampleLines(a))
	lookups.Wait()
	c.Asked, c.Lists = asked, lists
	now := time.Now()
	by := h.o.Table.Decide(source, now)
	if by.Drop && by.By != nil {
		c.Tries = datapath.DropsOf(h.o.Shield, by.By.Prefix) > 0
		if by.By.List != 0 && clean[by.By.List] {
			c.Ended = h.endListed(source, by.By, now)
		}
	}
	return c
}

// heloIn returns the name that a mail server said, if one of the log lines about it has it as Postfix writes it.
func heloIn(lines []string) (name string) {
	for _, line := range lines {
		if i := strings.LastIndex(line, " helo=<"); i >= 0 && strings.HasSuffix(line, ">") {
			name = line[i+len(" helo=<") : len(line)-1]
		}
	}
	return name
}

// endListed ends a block that rested on a DNS list alone.
func (h *PublicHandler) endListed(source netip.Prefix, by *block.Entry, now time.Time) bool {
	const who, why = "the check of the blocked sender", "the DNS list does not name it any more"
	r, err := h.o.Editor.enter(who, block.Entry{Prefix: source, Kind: block.Clear, Cause: by.Cause, Hits: 1, Until: now, Reason: why}, now)
	if err != nil {
		return false
	}
	h.o.State.LogHand(who, "unblock", source, why)
	if err := h.o.State.Sync(r.Entry); err != nil {
		h.o.Log.Warn("a sender was let in, because the list does not name it any more", "error", err) // it is in force
	}
	return !h.o.Table.Decide(source, time.Now()).Drop
}
