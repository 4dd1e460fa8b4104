package abusereport

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"maps"
	"math"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/miekg/dns"
	"github.com/openrdap/rdap"
	"github.com/openrdap/rdap/bootstrap"
	"go4.org/netipx"

	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/lib/fetch"
)

// Contact is the abuse desk of a network.
type Contact struct {
	Address string `json:"address"`
	By      string `json:"by"` // who names it
}

// Zone has the abuse contacts of most networks, as TXT records (https://docs.abusix.com, "Abuse Contact DB").
const Zone = "abuse-contacts.abusix.zone"

// A TXT asks the DNS for the texts of a name. No such name is no error.
type TXT func(ctx context.Context, name string) ([]string, error)

// Contacts finds abuse desks: it asks the DNS, and then the registry by RDAP (RFC 9082 to 9084). Registries refuse who asks too much, so
// their answers are kept for weeks. Its methods may be called at the same time.
type Contacts struct {
	txt TXT

	asking sync.Mutex // held while a registry is asked: its client is for one goroutine
	way    *way
	rdap   rdap.Client

	mu    sync.Mutex // guards the fields below
	kept  map[netip.Prefix]kept
	dirty bool
}

type kept struct {
	Address string    `json:"address,omitempty"` // empty: the registry names none
	Until   time.Time `json:"until"`
}

const (
	keepFor     = 21 * 24 * time.Hour
	keepNothing = 24 * time.Hour
	maxKept     = 2000
)

// RegistryURLs is where IANA says which registry has which addresses (RFC 9224). Tests replace it.
var RegistryURLs = bootstrap.DefaultBaseURL

// NewContacts returns a finder. registries is usually [RegistryURLs]. saved is what Save returned before the restart.
func NewContacts(txt TXT, agent, registries string, saved []byte) (*Contacts, error) {
	base, err := url.Parse(registries)
	if err != nil {
		return nil, err
	}
	c := &Contacts{txt: txt, way: &way{client: fetch.New(fetch.Options{Agent: agent, Redirects: true})}, kept: map[netip.Prefix]kept{}}
	if json.Unmarshal(saved, &c.kept) != nil || c.kept == nil { // the registries are asked again
		c.kept = map[netip.Prefix]kept{}
	}
	asker := &http.Client{Transport: c.way}
	c.rdap = rdap.Client{HTTP: asker, Bootstrap: &bootstrap.Client{HTTP: asker, BaseURL: base}}
	return c, nil
}

const findIt = "`--to ADDRESS` sends it to one that you have found"

var errNoContact = hint.New(findIt, "nobody is named as the abuse contact of this network")

// Find returns the abuse desk for an address.
func (c *Contacts) Find(ctx context.Context, a netip.Addr, now time.Time) (Contact, error) {
	if s := c.inDNS(ctx, a); s != "" {
		return Contact{s, Zone}, nil
	}
	if k, ok := c.known(a, now); ok {
		return k.contact()
	}
	c.asking.Lock()
	defer c.asking.Unlock()
	if k, ok := c.known(a, now); ok { // somebody has asked meanwhile
		return k.contact()
	}
	network, k, err := c.askRegistry(ctx, a, now)
	if err != nil {
		return Contact{}, err
	}
	c.keep(network, k, now)
	return k.contact()
}

// holds says whether an answer is fresh. One that would last longer than any was noted while the clock was wrong.
func (k kept) holds(now time.Time) bool { return now.Before(k.Until) && k.Until.Sub(now) <= keepFor }

// Same says whether a desk is that of a as well. It asks no registry, and says no if it would have to.
func (c *Contacts) Same(ctx context.Context, desk string, a netip.Addr, now time.Time) bool {
	s := c.inDNS(ctx, a)
	if s == "" {
		k, _ := c.known(a, now)
		s = k.Address
	}
	return strings.EqualFold(s, desk)
}

// inDNS returns the desk that the DNS names. Without an answer it is empty.
func (c *Contacts) inDNS(ctx context.Context, a netip.Addr) string {
	texts, _ := c.txt(ctx, reversed(a)+"."+Zone)
	for _, t := range texts {
		list := strings.Split(t, ",")
		if slices.ContainsFunc(list, func(s string) bool { return !IsMailAddress(s) }) {
			continue
		}
		if i := slices.IndexFunc(list, isDesk); i >= 0 {
			return list[i]
		}
	}
	return ""
}

// Addresses that registries put where they have deleted one, or do not tell it: removed@lacnic.net for all networks of LACNIC.
var (
	registries = []string{"lacnic.net", "apnic.net", "ripe.net", "arin.net", "afrinic.net"}
	nobody     = []string{"removed", "hmchanged", "noreply", "no-reply"}
)

// isDesk says whether somebody may read what is sent to an address.
func isDesk(address string) bool {
	name, domain, _ := strings.Cut(strings.ToLower(address), "@")
	return !slices.Contains(nobody, name) && !slices.Contains(registries, domain)
}

func (k kept) contact() (Contact, error) {
	if k.Address == "" {
		return Contact{}, errNoContact
	}
	return Contact{k.Address, "RDAP"}, nil
}

// known returns what a registry has said about the network of a.
func (c *Contacts) known(a netip.Addr, now time.Time) (kept, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for bits := Network(a).Bits(); bits <= a.BitLen(); bits++ {
		p, _ := a.Prefix(bits)
		if k, ok := c.kept[p]; ok && k.holds(now) {
			return k, true
		}
	}
	return kept{}, false
}

func (c *Contacts) keep(p netip.Prefix, k kept, now time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	maps.DeleteFunc(c.kept, func(_ netip.Prefix, k kept) bool { return !k.holds(now) })
	if len(c.kept) >= maxKept {
		clear(c.kept)
	}
	c.kept[p], c.dirty = k, true
}

// Save returns what is to be kept over a restart, if it has changed since the last call.
func (c *Contacts) Save() ([]byte, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.dirty {
		return nil, false
	}
	c.dirty = false
	b, err := json.Marshal(c.kept)
	return b, err == nil
}

// askRegistry asks by RDAP, and returns for which part of the network the answer holds.
func (c *Contacts) askRegistry(ctx context.Context, a netip.Addr, now time.Time) (p netip.Prefix, k kept, err error) {
	if left := c.way.quiet.Sub(now); left > 0 && left <= longestLimit {
		return p, k, hint.New(findIt, "the registry wants to be asked again after %s", stamp(c.way.quiet))
	}
	c.way.failed = nil
	r, err := c.rdap.Do((&rdap.Request{Type: rdap.IPRequest, Query: a.String()}).WithContext(ctx))
	var gone *rdap.ClientError
	switch {
	case errors.As(err, &gone) && (gone.Type == rdap.ObjectDoesNotExist || gone.Type == rdap.BootstrapNoMatch):
		return Network(a), kept{Until: now.Add(keepNothing)}, nil
	case err != nil:
		var later *fetch.Later
		if errors.As(c.way.failed, &later) {
			c.way.quiet = later.Until
		}
		if c.way.failed != nil { // it has no URL, and says more
			err = c.way.failed
		}
		return p, k, hint.New(findIt, "the abuse contact cannot be looked up: %w", err)
	}
	network, ok := r.Object.(*rdap.IPNetwork)
	if !ok {
		return p, k, hint.New(findIt, "the registry's answer is about no network")
	}
	k = kept{Address: deskIn(network.Entities, 0), Until: now.Add(keepFor)}
	if k.Address == "" {
		k.Until = now.Add(keepNothing)
	}
	return partOf(network, a), k, nil
}

// deskIn returns the address of the first entity for abuse. ARIN has it inside the owner of the network.
func deskIn(list []rdap.Entity, depth int) string {
	const deepest = 4
	for i := range list {
		e := &list[i]
		if slices.Contains(e.Roles, "abuse") && e.VCard != nil {
			if s := preferred(e.VCard.Get("email")); s != "" {
				return s
			}
		}
		if depth < deepest {
			if s := deskIn(e.Entities, depth+1); s != "" {
				return s
			}
		}
	}
	return ""
}

// preferred returns the address with the lowest "pref" (RFC 6350, section 5.3), else the first. APNIC names its help desk before the abuse desk.
func preferred(emails []*rdap.VCardProperty) (best string) {
	least := math.MaxInt
	for _, e := range emails {
		pref := 101 // after all that have one
		if p := e.Parameters["pref"]; len(p) > 0 {
			if n, err := strconv.Atoi(p[0]); err == nil {
				pref = n
			}
		}
		if s := strings.TrimSpace(strings.Join(e.Values(), "")); pref < least && IsMailAddress(s) && isDesk(s) {
			best, least = s, pref
		}
	}
	return best
}

// partOf returns the part of a network around a for which its contact is believed. A wide one may have customers with desks of their own.
func partOf(n *rdap.IPNetwork, a netip.Addr) netip.Prefix {
	first, err1 := netip.ParseAddr(n.StartAddress)
	last, err2 := netip.ParseAddr(n.EndAddress)
	if err1 != nil || err2 != nil || !netipx.IPRangeFrom(first, last).Contains(a) {
		return netip.PrefixFrom(a, a.BitLen())
	}
	for bits := Network(a).Bits(); ; bits++ {
		p, _ := a.Prefix(bits)
		if r := netipx.RangeOfPrefix(p); bits == a.BitLen() || !r.From().Less(first) && !last.Less(r.To()) {
			return p
		}
	}
}

// Network is what counts as one network: its desk gets one mail a day.
func Network(a netip.Addr) netip.Prefix {
	bits := 24
	if a.Is6() {
		bits = 48
	}
	p, _ := a.Prefix(bits)
	return p
}

// reversed returns the labels of an address as DNS lists want them.
func reversed(a netip.Addr) string {
	name, _ := dns.ReverseAddr(a.String())
	return strings.TrimSuffix(strings.TrimSuffix(name, ".in-addr.arpa."), ".ip6.arpa.")
}

// way passes the requests of the RDAP library to our client, which has bounds. Its fields belong to who holds asking.
type way struct {
	client *fetch.Client
	failed error     // of the last request
	quiet  time.Time // the registry does not want to be asked before
}

func (w *way) RoundTrip(r *http.Request) (*http.Response, error) {
	a, err := w.client.Do(r.Context(), r.Clone(r.Context()))
	if err != nil {
		w.failed = err
		return nil, err
	}
	if a.Status >= 300 && a.Status != http.StatusNotFound {
		w.failed = errors.New("the registry answers " + a.Says())
	}
	return &http.Response{
		Status: a.Says(), StatusCode: a.Status, Proto: "HTTP/1.1", ProtoMajor: 1, ProtoMinor: 1, Request: r,
		Header: a.Header, Body: io.NopCloser(bytes.NewReader(a.Body)), ContentLength: int64(len(a.Body)),
	}, nil
}
