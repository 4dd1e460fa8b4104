package diagnose

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/agent/internal/detect/dnsallow"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
	"github.com/mxshield/mxshield/agent/internal/lib/task"
)

// This file finds the hosts that send mail for a name: those that its SPF record allows, its mail exchangers, and the
// host of that name. It uses only a bounded number of DNS queries (package dnsallow has the limits for an SPF record).

// How a sender is known.
const (
	ByName = "address" // the name itself has this address
	ByMX   = "mx"
	BySPF  = "spf"
)

const (
	maxHosts = 10 // mail exchangers that are looked at
)

// Sender is an address or network that sends for a name.
type Sender struct {
	Prefix netip.Prefix
	Name   string // of the host, if the DNS told it
	Known  []string
}

// Senders is who sends for a name.
type Senders struct {
	All     []Sender // sorted by prefix
	Closed  bool     // the SPF record is known whole and says that no other host may use the name
	Hidden  bool     // there may be more: the SPF record has macros, for example, or the DNS did not answer
	Unknown bool     // the DNS does not know the name
	Missing []string // what the DNS did not tell, and why
}

// FindSenders asks the DNS who sends for a name. It returns when ctx ends at the latest, with what is known then.
func FindSenders(ctx context.Context, r dnsallow.Resolver, name string) Senders {
	f := finder{ctx: ctx, r: r}
	var all task.Group
	all.Go(func() { f.host(name, ByName) })
	all.Go(func() { f.mx(name) })
	all.Go(func() { f.spf(name) })
	all.Wait()
	slices.SortFunc(f.found.All, func(a, b Sender) int { return a.Prefix.Compare(b.Prefix) })
	slices.Sort(f.found.Missing)
	f.found.Hidden = f.found.Hidden || len(f.found.Missing) > 0
	return f.found
}

type finder struct {
	ctx context.Context // of one Find
	r   dnsallow.Resolver

	mu    sync.Mutex
	found Senders
}

func (f *finder) miss(format string, args ...any) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.found.Missing = append(f.found.Missing, fmt.Sprintf(format, args...))
}

func (f *finder) add(p netip.Prefix, name, known string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for i := range f.found.All {
		if s := &f.found.All[i]; s.Prefix == p {
			s.Name = cmp.Or(s.Name, name)
			if !slices.Contains(s.Known, known) {
				s.Known = append(s.Known, known)
				slices.Sort(s.Known)
			}
			return
		}
	}
	f.found.All = append(f.found.All, Sender{Prefix: p, Name: name, Known: []string{known}})
}

// host adds the addresses of a host.
func (f *finder) host(name, known string) {
	for _, a := range dnsallow.Addresses(f.ctx, f.r, name, func(err error) { f.miss("the addresses of %s: %s", name, words(err)) }) {
		f.add(netip.PrefixFrom(a, a.BitLen()), name, known)
	}
}

// Exchangers returns the hosts that take mail for a name, at most 10. exists says whether the DNS knows the name.
func Exchangers(ctx context.Context, r dnsallow.Resolver, name string) (hosts []string, exists bool, err error) {
	ans, err := r.Lookup(ctx, dns.Fqdn(name), dns.TypeMX)
	if err != nil {
		return nil, true, err
	}
	for _, rr := range ans.Records[:min(len(ans.Records), maxHosts)] {
		if mx, ok := rr.(*dns.MX); ok && mx.Mx != "." {
			hosts = append(hosts, strings.ToLower(strings.TrimSuffix(mx.Mx, ".")))
		}
	}
	return hosts, !ans.NXDomain, nil
}

func (f *finder) mx(name string) {
	hosts, exists, err := Exchangers(f.ctx, f.r, name)
	if err != nil {
		f.miss("the mail exchangers of %s: %s", name, words(err))
	}
	f.mu.Lock()
	f.found.Unknown = !exists
	f.mu.Unlock()
	var all task.Group
	defer all.Wait()
	for _, h := range hosts {
		all.Go(func() { f.host(h, ByMX) })
	}
}

func (f *finder) spf(name string) {
	got, err := dnsallow.ExpandKnown(f.ctx, f.r, name)
	if err != nil {
		if !errors.Is(err, dnsallow.ErrNoSPF) {
			f.miss("the SPF record of %s: %s", name, words(err))
		}
		return
	}
	for _, m := range got.Missing {
		f.miss("a part of the SPF record of %s: %s", name, m)
	}
	for _, p := range got.Ranges {
		f.add(p, "", BySPF)
	}
	hidden := got.Hidden || len(got.Missing) > 0
	closed := !hidden && f.closed(name)
	f.mu.Lock()
	defer f.mu.Unlock()
	f.found.Closed, f.found.Hidden = closed, hidden
}

// closed says whether an SPF record ends with -all or ~all (RFC 7208, section 5.1), also behind redirects. The record has been read: the
// resolver has it in its cache.
func (f *finder) closed(name string) bool {
	for range maxRedirects {
		ans, err := f.r.Lookup(f.ctx, dns.Fqdn(name), dns.TypeTXT)
		if err != nil {
			return false
		}
		next := ""
		for _, rr := range ans.Records {
			t, ok := rr.(*dns.TXT)
			if !ok || !strings.HasPrefix(strings.ToLower(strings.Join(t.Txt, "")), "v=spf1") {
				continue
			}
			for _, term := range strings.Fields(strings.ToLower(strings.Join(t.Txt, ""))) {
				if strings.TrimLeft(term, "+-~?") == "all" {
					return term[0] == '-' || term[0] == '~'
				}
				if to, ok := strings.CutPrefix(term, "redirect="); ok {
					next = to
				}
			}
		}
		if next == "" {
			return false
		}
		name = next
	}
	return false
}

const maxRedirects = 10

func words(err error) string {
	var e *resolve.Error
	if errors.As(err, &e) {
		return e.Kind.String()
	}
	return err.Error()
}
