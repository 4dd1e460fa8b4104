package reputation

import (
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/detect/allowlist"
	"github.com/mxshield/mxshield/agent/internal/detect/dnslist"
	"github.com/mxshield/mxshield/agent/internal/detect/policy"
	"github.com/mxshield/mxshield/agent/internal/store"
)

// This file passes on what the Checker finds out about our own addresses: to the audit trail, the log, the status and
// the hook.

const (
	ReputationKey = "reputation"
	ownPastKey    = "own_past" // 0.1.0 does not know it, and leaves it as it is
	maxOwnWarn    = 5          // how many listings status names
	ownShare      = 4          // our own addresses use at most this part of a list's daily budget: a quarter
)

// Monitor watches what DNS lists say about our own addresses.
type Monitor struct {
	Watch  *Checker // nil without dns.own
	Host   MailHost
	keeper *store.Writer
	hook   func(now time.Time, args ...string) // calls dns.own_hook
	log    *slog.Logger
}

// NewMonitor begins with what the state file has. It needs mxs to know the domains that we send for.
func NewMonitor(cfg *config.Config, lists *dnslist.Engine, dns Resolver, mxs *allowlist.OwnMXs, k *store.Writer, now func() time.Time, hook func(now time.Time, args ...string), log *slog.Logger) (*Monitor, error) {
	r := &Monitor{keeper: k, hook: hook, log: log, Host: newMailHost(cfg, dns, mxs)}
	saved, past := k.Saved(ReputationKey), k.Saved(ownPastKey)
	if len(cfg.DNS.Own) == 0 || lists == nil {
		return r, nil
	}
	var err error
	if r.Watch, err = NewChecker(Options{
		Own: cfg.DNS.Own, Lists: lists, Daily: ownDaily(cfg.DNS.Lists), Saved: saved, Past: past, Happened: r.happened, Log: log,
		Now: now,
	}); err != nil {
		return nil, err
	}
	k.RegisterUnlocked(ReputationKey, r.Watch.Save)
	k.RegisterUnlocked(ownPastKey, r.Watch.SavePast)
	return r, nil
}

// ownDaily is how many own addresses may be looked up in a day, so that all lists have room for the sources that come.
func ownDaily(lists []dnslist.List) int {
	n := MaxDaily
	for _, l := range lists {
		if l.Daily > 0 {
			n = min(n, max(1, l.Daily/ownShare))
		}
	}
	return n
}

// happened records an event about an own address, and passes it to the hook.
func (r *Monitor) happened(e Event) {
	log := r.log.Warn
	if e.What == Delisted {
		log = r.log.Info
	}
	log("own address "+e.What, "address", e.Address, "list", e.List, "codes", e.Codes, "words", e.Words, "text", e.TXT)
	detail := e.List
	if e.Words != "" {
		detail += ": " + e.Words
	}
	r.keeper.Audit(store.Audit{Time: e.Time, Who: "agent", Action: e.What, Prefix: netip.PrefixFrom(e.Address, e.Address.BitLen()), Detail: detail})
	r.keeper.ScheduleCommit()
	codes := make([]string, len(e.Codes))
	for i, a := range e.Codes {
		codes[i] = a.String()
	}
	r.hook(e.Time, e.What, e.Address.String(), e.List, strings.Join(codes, ","), e.Words)
}

// Run watches until ctx ends.
func (r *Monitor) Run(ctx context.Context) {
	if r.Watch != nil {
		r.Watch.Run(ctx)
	}
}

var errNoOwn = &control.Error{Status: 404, Text: "no own addresses are watched", Hint: "dns: {lists: [...], own: [192.0.2.25]} in the config names them"}

func errNeverOwn(a netip.Addr) error {
	return &control.Error{
		Status: 404, Text: a.String() + " is not watched and never was",
		Hint: "dns.own in the config names your addresses and networks; `mxshieldctl lookup` asks about any address",
	}
}

// About answers `reputation`, for one own address or for all.
func (r *Monitor) About(a netip.Addr, limit int) (control.Reputation, error) {
	w := r.Watch
	if w == nil {
		return control.Reputation{}, errNoOwn
	}
	rep := control.Reputation{Now: time.Now().UTC(), Own: []control.OwnAddress{}, Events: []control.ReputationEvent{}, Listings: []control.OwnListing{}}
	if a.IsValid() {
		known, ok := w.Watched(a)
		if !ok {
			return rep, errNeverOwn(a)
		}
		a = known
	}
	own := slices.DeleteFunc(w.Own(), func(o Own) bool { return a.IsValid() && o.Address != a })
	pasts := w.Past(ownAddressesOf(own)...)
	for i, o := range own {
		x := control.OwnAddress{Address: o.Address, Asked: o.Asked.UTC(), Next: o.Next.UTC(), Lists: []control.OwnStanding{}, Fit: string(pasts[i].Fit), Words: pasts[i].Words}
		for _, s := range o.Lists {
			l := control.OwnStanding{ListAnswer: policy.ListAnswer(s.Answer), Since: s.Since, Checked: s.Checked}
			l.Zone, l.Says, l.Why = s.List, string(s.Says), s.Why
			x.Lists = append(x.Lists, l)
		}
		rep.Own = append(rep.Own, x)
	}
	for _, e := range w.Events(a, limit) {
		rep.Events = append(rep.Events, control.ReputationEvent(e))
	}
	for _, l := range w.Listings(a, limit) {
		rep.Listings = append(rep.Listings, control.OwnListing{Address: l.Address, List: l.List, From: l.From, Until: l.Until, Open: l.Open, Codes: l.Codes, Words: l.Words})
	}
	return rep, nil
}

func ownAddressesOf(own []Own) []netip.Addr {
	list := make([]netip.Addr, len(own))
	for i := range own {
		list[i] = own[i].Address
	}
	return list
}

// Status adds our own addresses to the status, with a warning for each listing.
func (r *Monitor) Status(s *control.Status, warnings map[string]string) {
	w := r.Watch
	if w == nil {
		return
	}
	watched, by, listed := w.Listed()
	st := &control.OwnCount{Watched: watched, Unknown: w.Unknown(), Listed: len(listed), Lists: by}
	more := 0
	for _, o := range listed {
		for _, l := range o.Lists {
			if l.Says != dnslist.Listed {
				continue
			}
			if more++; more <= maxOwnWarn {
				warnings["own "+o.Address.String()+" "+l.List] = fmt.Sprintf("your address %s is listed by %s%s, since %s or earlier", o.Address, l.List, control.InBrackets(l.Answer.Words), control.LocalTime(l.Since))
			}
		}
	}
	if more > maxOwnWarn {
		warnings["own more"] = fmt.Sprintf("your addresses have %d listings in all: mxshieldctl reputation", more)
	}
	s.Own = st
}

// Listed returns our own addresses that lists name.
func (r *Monitor) Listed() []Own {
	if r.Watch == nil {
		return nil
	}
	_, _, listed := r.Watch.Listed()
	return listed
}
