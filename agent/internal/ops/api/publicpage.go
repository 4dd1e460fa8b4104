package api

import (
	"context"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/detect/dnslist"
	"github.com/mxshield/mxshield/agent/internal/enforce/datapath"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
	"github.com/mxshield/mxshield/agent/internal/ops/diagnose"
	"github.com/mxshield/mxshield/agent/internal/ops/reputation"
)

// This file answers the front of the page for blocked senders, which anybody may read. It says nothing that the operator did not write for it,
// or that everybody can find out.

// Policy says what this host refuses, as its config has it now.
func (d *Server) Policy() (control.Policy, error) {
	c := d.Core.Config
	if err := d.Core.Page.There(); err != nil {
		return control.Policy{}, err
	}
	p := control.Policy{
		Page: c.BlockedPage, Contact: c.TellBlocked.Contact, Spam: c.Report.From, Reports: c.Report.From != "" || c.AbuseIPDB.Report,
		Passes: d.Core.Power.Off() != nil || c.DryRun, First: int(c.Block.For.Hours()), Longest: int(c.Block.Max.Hours()),
		Longer: len(c.Feeds) > 0 || c.DNS.BeforeAccept,
	}
	add := func(zone string) {
		if name, page := dnslist.Publisher(zone); name != "" && !slices.ContainsFunc(p.Lists, func(l control.PublicList) bool { return l.Name == name }) {
			p.Lists = append(p.Lists, control.PublicList{Name: name, URL: page})
		}
	}
	if e := d.Core.Lists.Engine; e != nil {
		for _, z := range e.Status().Zones {
			if z.IPv4.State != dnslist.Suspended {
				add(z.Zone)
			}
		}
	}
	if d.Core.Refusals != nil {
		for _, l := range d.Core.Refusals.Status() {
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
func (d *Server) ReadMessage(text string) (m control.MessageAnswer, err error) {
	if err := d.Core.Page.There(); err != nil {
		return m, err
	}
	m.Verdict = control.VerdictUnclear
	q := diagnose.ParseQuestion(text)
	domains, addrs := d.Mxs.Ours()
	hosts := d.Mxs.Hosts()
	takesMail := func(name string) bool {
		return slices.ContainsFunc(domains, func(own string) bool { return diagnose.Under(name, own) })
	}
	if word := d.Core.Page.LinkIn(text); word != "" {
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
func (d *Server) AboutVisitor(a netip.Addr) (v control.VisitorAnswer, err error) {
	if err := d.Core.Page.There(); err != nil {
		return v, err
	}
	now := time.Now()
	source := d.Core.Page.SourceOf(a)
	if v.OwnBlock = d.Core.Page.About(source, now); v.Blocked && !v.Passes {
		link := d.Core.Page.Link(a, v.Until)
		v.Link = link[strings.LastIndexByte(link, '/')+1:]
	}
	return v, nil
}

// CheckSender says what others see of a blocked mail server. If only a DNS list led to its block, and does not name it any more, the block ends.
func (d *Server) CheckSender(ctx context.Context, word, domain string) (c control.SenderCheck, err error) {
	now := time.Now()
	t, err := d.Core.Page.TokenOf(word, now)
	if err != nil {
		return c, err
	}
	if name, ok := resolve.HostName(domain); ok && strings.Contains(name, ".") {
		domain = name
	} else {
		domain = ""
	}
	return d.Core.Page.Check(t.Source, domain, now, func() control.SenderCheck { return d.checkSender(ctx, t.Source, domain) })
}

func (d *Server) checkSender(ctx context.Context, source netip.Prefix, domain string) (c control.SenderCheck) {
	a := source.Addr()
	named := make(chan struct{})
	go func() {
		defer close(named)
		names := d.Core.Resolver.FCrDNS(ctx, a)
		if c.RDNS = names.State.String(); len(names.Verified) > 0 {
			c.Name = names.Verified[0]
		} else if len(names.Claimed) > 0 {
			c.Name = names.Claimed[0]
		}
		if domain != "" {
			c.Domain = domain
			c.SPF, _ = reputation.SPF(ctx, d.Core.Resolver, a, domain)
		}
	}()
	var answers []dnslist.Answer
	if e := d.Core.Lists.Engine; e != nil && !slices.ContainsFunc(e.Status().Zones, func(z dnslist.ZoneStatus) bool { return 2*z.Left < z.Daily }) {
		answers = e.Report(ctx, a) // half of what a list allows is for the shield
	}
	if d.Core.Refusals != nil {
		answers = append(answers, d.Core.Refusals.Report(ctx, a)...)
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
	d.Core.Locked(func() { c.Helo = heloIn(d.Core.Samples.Get(d.Core.PrefixOf(a))) })
	<-named
	c.Asked, c.Lists = asked, lists
	now := time.Now()
	by := d.Core.Table.Decide(source, now)
	if by.Drop && by.By != nil {
		c.Tries = datapath.DropsOf(d.shield, by.By.Prefix) > 0
		if by.By.List != 0 && clean[by.By.List] {
			c.Ended = d.endListed(source, by.By, now)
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
func (d *Server) endListed(source netip.Prefix, by *block.Entry, now time.Time) bool {
	const who, why = "the check of the blocked sender", "the DNS list does not name it any more"
	r, err := d.enter(who, block.Entry{Prefix: source, Kind: block.Clear, Cause: by.Cause, Hits: 1, Until: now, Reason: why}, now)
	if err != nil {
		return false
	}
	d.keeper.LogHand(who, "unblock", source, why)
	if err := d.keeper.Sync(r.Entry); err != nil {
		d.log.Warn("a sender was let in, because the list does not name it any more", "error", err) // it is in force
	}
	return !d.Core.Table.Decide(source, time.Now()).Drop
}
