package abusereport

import (
	"bytes"
	"cmp"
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

// Contact is the abuse contact of a network.
type Contact struct {
	Address  string `json:"address"`
	Provider string `json:"by"` // service that supplied the address
}

// ContactZone is a DNS zone that publishes the abuse contacts of most networks as TXT records (https://docs.abusix.com,
// "Abuse Contact DB").
const ContactZone = "abuse-contacts.abusix.zone"

// A TXTLookup returns the TXT records of a DNS name. NXDOMAIN is not an error.
type TXTLookup func(ctx context.Context, name string) ([]string, error)

// ContactFinder looks up abuse contacts, first in the DNS and then at the registry by RDAP (RFC 9082 to 9084).
// Registries rate-limit their clients, so RDAP results are cached for weeks. It is safe for concurrent use.
type ContactFinder struct {
	lookupTXT TXTLookup

	// rdapMu is held during an RDAP query, because the RDAP client is not safe for concurrent use.
	rdapMu    sync.Mutex
	transport *rdapTransport
	rdap      rdap.Client

	mu    sync.Mutex // guards the fields below
	cache map[netip.Prefix]cachedContact
	dirty bool
}

type cachedContact struct {
	// Address is the email address of the abuse contact, or empty if the registry lists none
	Address   string    `json:"address,omitempty"`
	ExpiresAt time.Time `json:"until"`
}

const (
	contactTTL        = 21 * 24 * time.Hour
	noContactTTL      = 24 * time.Hour
	maxCachedContacts = 2000
)

// RDAPBootstrapURL is the location of IANA's mapping from address ranges to registries (RFC 9224). Tests replace it.
var RDAPBootstrapURL = bootstrap.DefaultBaseURL

// NewContactFinder returns a ContactFinder. The bootstrapURL parameter is usually
// [RDAPBootstrapURL]. The saved parameter holds the cache that Save returned before the last restart.
func NewContactFinder(lookupTXT TXTLookup, userAgent, bootstrapURL string, saved []byte) (*ContactFinder, error) {
	base, err := url.Parse(bootstrapURL)
	if err != nil {
		return nil, err
	}

	c := &ContactFinder{
		lookupTXT: lookupTXT,
		transport: &rdapTransport{client: fetch.New(fetch.Options{UserAgent: userAgent, FollowRedirects: true})},
	}
	if json.Unmarshal(saved, &c.cache) != nil || c.cache == nil { // a damaged cache is discarded
		c.cache = map[netip.Prefix]cachedContact{}
	}

	httpClient := &http.Client{Transport: c.transport}
	c.rdap = rdap.Client{HTTP: httpClient, Bootstrap: &bootstrap.Client{HTTP: httpClient, BaseURL: base}}
	return c, nil
}

const manualContactHint = "find the abuse contact yourself and pass its email address with `--to`"

var errNoContact = hint.New(manualContactHint, "no abuse contact is published for this network")

// Find returns the abuse contact for an IP address.
func (c *ContactFinder) Find(ctx context.Context, a netip.Addr, now time.Time) (Contact, error) {
	if address := c.lookupDNS(ctx, a); address != "" {
		return Contact{address, ContactZone}, nil
	}
	if cached, ok := c.lookupCache(a, now); ok {
		return cached.toContact()
	}

	c.rdapMu.Lock()
	defer c.rdapMu.Unlock()
	if cached, ok := c.lookupCache(a, now); ok { // another goroutine may have cached the result meanwhile
		return cached.toContact()
	}

	network, cached, err := c.queryRegistry(ctx, a, now)
	if err != nil {
		return Contact{}, err
	}
	c.addToCache(network, cached, now)
	return cached.toContact()
}

// isFresh reports whether the cache entry is still valid. An entry that expires more than contactTTL from now was
// created while the clock was wrong, and is invalid.
func (c cachedContact) isFresh(now time.Time) bool {
	return now.Before(c.ExpiresAt) && c.ExpiresAt.Sub(now) <= contactTTL
}

// HasContact reports whether contact is the abuse contact for the address a. It does not query a registry, and returns
// false if neither the DNS nor the cache has a contact.
func (c *ContactFinder) HasContact(ctx context.Context, contact string, a netip.Addr, now time.Time) bool {
	published := c.lookupDNS(ctx, a)
	if published == "" {
		cached, _ := c.lookupCache(a, now)
		published = cached.Address
	}
	return strings.EqualFold(published, contact)
}

// lookupDNS returns the abuse contact that the DNS publishes for an IP address, or "" if there is none.
func (c *ContactFinder) lookupDNS(ctx context.Context, a netip.Addr) string {
	texts, _ := c.lookupTXT(ctx, reverseLabels(a)+"."+ContactZone)
	for _, text := range texts {
		list := strings.Split(text, ",")
		if slices.ContainsFunc(list, func(s string) bool { return !IsMailAddress(s) }) {
			continue
		}
		if i := slices.IndexFunc(list, isUsableContact); i >= 0 {
			return list[i]
		}
	}
	return ""
}

// These domains and local parts identify the placeholders that registries publish for a deleted or withheld address.
// For example, all LACNIC networks have removed@lacnic.net.
var (
	registryDomains       = []string{"lacnic.net", "apnic.net", "ripe.net", "arin.net", "afrinic.net"}
	placeholderLocalParts = []string{"removed", "hmchanged", "noreply", "no-reply"}
)

// isUsableContact reports whether address may be a real mailbox and is not a registry's placeholder.
func isUsableContact(address string) bool {
	name, domain, _ := strings.Cut(strings.ToLower(address), "@")
	return !slices.Contains(placeholderLocalParts, name) && !slices.Contains(registryDomains, domain)
}

func (c cachedContact) toContact() (Contact, error) {
	if c.Address == "" {
		return Contact{}, errNoContact
	}
	return Contact{c.Address, "RDAP"}, nil
}

// lookupCache returns the cached RDAP result for the network that contains the address a.
func (c *ContactFinder) lookupCache(a netip.Addr, now time.Time) (cachedContact, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for bits := Network(a).Bits(); bits <= a.BitLen(); bits++ {
		p, _ := a.Prefix(bits)
		if cached, ok := c.cache[p]; ok && cached.isFresh(now) {
			return cached, true
		}
	}
	return cachedContact{}, false
}

func (c *ContactFinder) addToCache(p netip.Prefix, cached cachedContact, now time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()

	maps.DeleteFunc(c.cache, func(_ netip.Prefix, cached cachedContact) bool { return !cached.isFresh(now) })
	if len(c.cache) >= maxCachedContacts {
		clear(c.cache)
	}

	c.cache[p] = cached
	c.dirty = true
}

// Save returns the encoded cache. It returns false if the cache has not changed since the last call.
func (c *ContactFinder) Save() ([]byte, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return encodeIfDirty(c.cache, &c.dirty)
}

// queryRegistry looks up an IP address by RDAP. It returns the contact and the prefix for which the contact may be
// cached.
func (c *ContactFinder) queryRegistry(
	ctx context.Context, a netip.Addr, now time.Time,
) (p netip.Prefix, contact cachedContact, err error) {
	if left := c.transport.retryAt.Sub(now); left > 0 && left <= maxRateLimitWait {
		retryAt := formatUTC(c.transport.retryAt)
		return p, contact, hint.New(manualContactHint, "the registry's rate limit is reached; retry after %s", retryAt)
	}

	c.transport.lastErr = nil
	req := &rdap.Request{Type: rdap.IPRequest, Query: a.String()}
	resp, err := c.rdap.Do(req.WithContext(ctx))
	if isUnregistered(err) {
		return Network(a), cachedContact{ExpiresAt: now.Add(noContactTTL)}, nil
	}
	if err != nil {
		err = cmp.Or(c.transport.lastErr, err) // the transport's error is more specific and contains no URL
		if rateLimit, ok := errors.AsType[*fetch.RetryAfterError](c.transport.lastErr); ok {
			c.transport.retryAt = rateLimit.Until
		}
		return p, contact, hint.New(manualContactHint, "cannot look up the abuse contact: %w", err)
	}

	network, ok := resp.Object.(*rdap.IPNetwork)
	if !ok {
		return p, contact, hint.New(manualContactHint, "the registry's RDAP response does not describe a network")
	}
	contact = cachedContact{Address: findAbuseAddress(network.Entities, 0), ExpiresAt: now.Add(contactTTL)}
	if contact.Address == "" {
		contact.ExpiresAt = now.Add(noContactTTL)
	}
	return cachePrefix(network, a), contact, nil
}

// isUnregistered reports whether an RDAP query failed because no registry has a network for the address.
func isUnregistered(err error) bool {
	e, ok := errors.AsType[*rdap.ClientError](err)
	return ok && (e.Type == rdap.ObjectDoesNotExist || e.Type == rdap.BootstrapNoMatch)
}

// findAbuseAddress returns the email address of the first entity with the abuse role. It searches nested entities too,
// because ARIN puts the contact inside the network's registrant.
func findAbuseAddress(list []rdap.Entity, depth int) string {
	const maxDepth = 4
	for i := range list {
		e := &list[i]
		if slices.Contains(e.Roles, "abuse") && e.VCard != nil {
			if s := preferredAddress(e.VCard.Get("email")); s != "" {
				return s
			}
		}
		if depth < maxDepth {
			if s := findAbuseAddress(e.Entities, depth+1); s != "" {
				return s
			}
		}
	}
	return ""
}

// preferredAddress returns the email address with the lowest "pref" value (RFC 6350, section 5.3), or else the first.
// APNIC lists its helpdesk before its abuse contact.
func preferredAddress(emails []*rdap.VCardProperty) (best string) {
	minPref := math.MaxInt
	for _, e := range emails {
		pref := 101 // addresses without a pref value sort last
		if p := e.Parameters["pref"]; len(p) > 0 {
			if n, err := strconv.Atoi(p[0]); err == nil {
				pref = n
			}
		}

		address := strings.TrimSpace(strings.Join(e.Values(), ""))
		if pref < minPref && IsMailAddress(address) && isUsableContact(address) {
			best = address
			minPref = pref
		}
	}
	return best
}

// cachePrefix returns the prefix under which the abuse contact of network n is cached. The prefix contains the address
// a and is no wider than a /24 or /48, because a large network may contain customer networks with their own abuse
// contacts.
func cachePrefix(n *rdap.IPNetwork, a netip.Addr) netip.Prefix {
	// A malformed range has no prefixes.
	first, _ := netip.ParseAddr(n.StartAddress)
	last, _ := netip.ParseAddr(n.EndAddress)
	for _, p := range netipx.IPRangeFrom(first, last).Prefixes() {
		if p.Contains(a) {
			return netip.PrefixFrom(a, max(p.Bits(), Network(a).Bits())).Masked()
		}
	}
	return netip.PrefixFrom(a, a.BitLen())
}

// Network returns the /24 or /48 that contains the address a. At most one report a day is mailed for each such network.
func Network(a netip.Addr) netip.Prefix {
	bits := 24
	if a.Is6() {
		bits = 48
	}
	p, _ := a.Prefix(bits)
	return p
}

// reverseLabels returns an IP address in the reversed notation of DNSBL queries.
func reverseLabels(a netip.Addr) string {
	name, _ := dns.ReverseAddr(a.String())
	return strings.TrimSuffix(strings.TrimSuffix(name, ".in-addr.arpa."), ".ip6.arpa.")
}

// rdapTransport routes the RDAP library's requests through a fetch.Client, which enforces size and time limits.
// ContactFinder.rdapMu guards its fields.
type rdapTransport struct {
	client  *fetch.Client
	lastErr error     // error of the last request
	retryAt time.Time // time until which the registry is rate-limiting this client
}

func (t *rdapTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	resp, err := t.client.Do(req.Context(), req.Clone(req.Context()))
	if err != nil {
		t.lastErr = err
		return nil, err
	}
	if resp.Status >= 300 && resp.Status != http.StatusNotFound {
		t.lastErr = errors.New("the registry returned " + resp.StatusText())
	}

	return &http.Response{
		Status:     resp.StatusText(),
		StatusCode: resp.Status,
		Request:    req,
		Header:     resp.Header,
		Body:       io.NopCloser(bytes.NewReader(resp.Body)),
	}, nil
}
