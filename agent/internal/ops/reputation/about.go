package reputation

import (
	"context"
	"net"
	"net/netip"
	"slices"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/detect/allowlist"
	"github.com/mxshield/mxshield/agent/internal/detect/dnsallow"
	"github.com/mxshield/mxshield/agent/internal/lib/task"
	"github.com/mxshield/mxshield/agent/internal/logs/mtaconf"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// This file says of one own address what other mail hosts look at: its past on DNS lists, its reverse name, and if our mail server sends from
// it, the name in HELO and the SPF records of our domains.

const (
	maxOwnSPF = 50 // domains
	spfAtOnce = 8
)

// MailHost is what must be known of the mail server here.
type MailHost struct {
	Resolver Resolver
	Named    []netip.Prefix                        // dns.own
	Domains  func() []string                       // those of our own mail
	Helo     func(context.Context) (string, error) // what the mail server says in HELO
}

func newMailHost(cfg *config.Config, r Resolver, mxs *allowlist.OwnMXs) MailHost {
	return MailHost{Resolver: r, Named: cfg.DNS.Own, Domains: mxs.Domains, Helo: func(ctx context.Context) (string, error) { return mtaconf.HeloName(ctx, mtaconf.DiscoverOptions{}) }}
}

// sendsFrom says whether the mail server sends from an address: this host has it, or the config names it alone because it stands behind NAT.
// Of a whole network most addresses belong to customers.
func (h *MailHost) sendsFrom(a netip.Addr) bool {
	if slices.ContainsFunc(h.Named, func(p netip.Prefix) bool { return p.IsSingleIP() && p.Addr() == a }) {
		return true
	}
	here, _ := net.InterfaceAddrs()
	return slices.ContainsFunc(here, func(x net.Addr) bool {
		p, err := netip.ParsePrefix(x.String())
		return err == nil && p.Addr().Unmap() == a
	})
}

// AboutOne answers the part of `reputation ADDR` for which the DNS must be asked.
func (r *Monitor) AboutOne(ctx context.Context, a netip.Addr) (control.AboutOwn, error) {
	if r.Watch == nil {
		return control.AboutOwn{}, errNoOwn
	}
	known, ok := r.Watch.Watched(a)
	if !ok {
		return control.AboutOwn{}, errNeverOwn(a)
	}
	past := r.Watch.Past(known)[0]
	about := control.AboutOwn{Address: known, Fit: string(past.Fit), Words: past.Words, Watched: []control.Period{}, Sends: r.Host.sendsFrom(a)}
	for _, p := range past.Watched {
		about.Watched = append(about.Watched, control.Period(p))
	}
	for year, n := range past.Mail {
		about.Mail = append(about.Mail, control.YearMail{Year: year, Messages: n})
	}
	slices.SortFunc(about.Mail, func(a, b control.YearMail) int { return b.Year - a.Year })
	var all task.Group
	all.Go(func() {
		names := r.Host.Resolver.FCrDNS(ctx, a)
		about.RDNS = names.State.String()
		for _, n := range names.Claimed {
			about.Names = append(about.Names, control.Name{Name: n, Verified: slices.Contains(names.Verified, n)})
		}
	})
	if about.Sends {
		all.Go(func() { about.Helo = r.Host.heloOf(ctx, a) })
		all.Go(func() { about.SPF = r.Host.spfOf(ctx, a) })
	}
	all.Wait()
	return about, nil
}

// heloOf says whether the name in HELO leads to the address, which many mail hosts demand.
func (h *MailHost) heloOf(ctx context.Context, a netip.Addr) *control.OwnHelo {
	name, err := h.Helo(ctx)
	if err != nil || name == "" {
		return nil // only Postfix tells
	}
	failed := false
	list := dnsallow.Addresses(ctx, h.Resolver, name, func(error) { failed = true })
	fits := "no"
	if slices.Contains(list, a) {
		fits = "yes"
	} else if failed {
		fits = "unknown"
	}
	return &control.OwnHelo{Name: name, Fits: fits}
}

// spfOf evaluates the SPF records of our domains for an address.
func (h *MailHost) spfOf(ctx context.Context, a netip.Addr) []control.OwnSPF {
	domains := h.Domains()
	list := make([]control.OwnSPF, min(len(domains), maxOwnSPF))
	var all task.Group
	slots := make(chan struct{}, spfAtOnce)
	for i := range list {
		slots <- struct{}{}
		all.Go(func() {
			defer func() { <-slots }()
			list[i].Domain = domains[i]
			list[i].Result, list[i].Why = SPF(ctx, h.Resolver, a, domains[i])
		})
	}
	all.Wait()
	return list
}

// MailCounter returns what counts the messages that were accepted from own addresses, or nil if there is nothing to count.
func (r *Monitor) MailCounter() func(*maillog.Event) {
	if r.Watch == nil {
		return nil
	}
	return func(e *maillog.Event) {
		if e.Kind == maillog.Delivered {
			r.Watch.Mail(e.Source, e.Time, e.Count)
		} else if e.Undone {
			r.Watch.Mail(e.Source, e.Time, -1)
		}
	}
}
