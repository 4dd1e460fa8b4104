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

	"github.com/mxshield/mxshield/agent/lib/fetch"
	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/store"
)

// Contact is the abuse contact of a network: the mailbox at which its operator accepts complaints.
type Contact struct {
	Address  string `json:"address"`
	Provider string `json:"by"` // service that supplied the address
}

// ContactZone is a DNS zone that publishes the abuse contacts of most networks as TXT records (https://docs.abusix.com,
// "Abuse Contact DB"). For 192.0.2.7, the record looks like this:
//
//	7.2.0.192.abuse-contacts.abusix.zone. TXT "abuse@example.net,noc@example.net"
const ContactZone = "abuse-contacts.abusix.zone"

// A TXTLookup returns the TXT records of a DNS name. NXDOMAIN is not an error.
type TXTLookup func(ctx context.Context, name string) ([]string, error)

// ContactFinder looks up the abuse contact for an IP address. It tries the DNS first. If that has no contact, it asks
// the regional Internet registry that allocated the address, by RDAP, the successor of WHOIS (RFC 9082 to 9084).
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

// A cachedContact is the result of an RDAP query. The lack of a contact is cached too, but for a shorter time.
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
func (c *ContactFinder) Find(ctx context.Context, addr netip.Addr, now time.Time) (Contact, error) {
	if address := c.lookupDNS(ctx, addr); address != "" {
		return Contact{address, ContactZone}, nil
	}
	if email, ok := c.lookupCache(addr, now); ok {
		return rdapContact(email)
	}

	c.rdapMu.Lock()
	defer c.rdapMu.Unlock()
	if email, ok := c.lookupCache(addr, now); ok { // another goroutine may have cached the result meanwhile
		return rdapContact(email)
	}

	email, network, err := c.queryRegistry(ctx, addr, now)
	if err != nil {
		return Contact{}, err
	}
	c.addToCache(network, email, now)
	return rdapContact(email)
}

// HasContact reports whether contact is the abuse contact for addr. It does not query a registry, and returns
// false if neither the DNS nor the cache has a contact.
func (c *ContactFinder) HasContact(ctx context.Context, contact string, addr netip.Addr, now time.Time) bool {
	published := c.lookupDNS(ctx, addr)
	if published == "" {
		published, _ = c.lookupCache(addr, now)
	}
	return strings.EqualFold(published, contact)
}

// lookupDNS returns the abuse contact that the DNS publishes for an IP address, or "" if there is none.
func (c *ContactFinder) lookupDNS(ctx context.Context, addr netip.Addr) string {
	texts, _ := c.lookupTXT(ctx, reverseLabels(addr)+"."+ContactZone) // a failure counts as no record
	for _, text := range texts {
		mailboxes := strings.Split(text, ",")
		if slices.ContainsFunc(mailboxes, func(s string) bool { return !IsMailAddress(s) }) {
			continue // the record is not a list of email addresses
		}
		if i := slices.IndexFunc(mailboxes, isUsableContact); i >= 0 {
			return mailboxes[i]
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

// isFresh reports whether the cache entry is still valid. An entry that expires more than contactTTL from now was
// created while the clock was wrong, and is invalid.
func (c cachedContact) isFresh(now time.Time) bool {
	return now.Before(c.ExpiresAt) && c.ExpiresAt.Sub(now) <= contactTTL
}

// rdapContact returns the Contact for an email address from a registry, or errNoContact if the registry lists none.
func rdapContact(email string) (Contact, error) {
	if email == "" {
		return Contact{}, errNoContact
	}
	return Contact{email, "RDAP"}, nil
}

// lookupCache returns the cached RDAP result for a network that contains addr. The email address is empty if the
// registry lists none. A cached network is at most as wide as Network(addr), so it tries each prefix length from there.
func (c *ContactFinder) lookupCache(addr netip.Addr, now time.Time) (email string, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for bits := Network(addr).Bits(); bits <= addr.BitLen(); bits++ {
		network, _ := addr.Prefix(bits)
		if cached := c.cache[network]; cached.isFresh(now) {
			return cached.Address, true
		}
	}
	return "", false
}

// addToCache stores an RDAP result and removes the expired ones. If the cache is still full, it is emptied first.
func (c *ContactFinder) addToCache(network netip.Prefix, email string, now time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()

	maps.DeleteFunc(c.cache, func(_ netip.Prefix, cached cachedContact) bool { return !cached.isFresh(now) })
	if len(c.cache) >= maxCachedContacts {
		clear(c.cache)
	}

	ttl := contactTTL
	if email == "" {
		ttl = noContactTTL
	}
	c.cache[network] = cachedContact{Address: email, ExpiresAt: now.Add(ttl)}
	c.dirty = true
}

// Save returns the encoded cache. It returns false if the cache has not changed since the last call.
func (c *ContactFinder) Save() ([]byte, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return store.EncodeIfDirty(c.cache, &c.dirty)
}

// queryRegistry looks up an IP address by RDAP. It returns the email address of the abuse contact, which is empty if
// the registry lists none, and the prefix for which that result may be cached. The caller must hold rdapMu.
func (c *ContactFinder) queryRegistry(
	ctx context.Context, addr netip.Addr, now time.Time,
) (email string, prefix netip.Prefix, err error) {
	// Respect the registry's rate limit. An implausibly long wait results from a wrong clock, and is ignored.
	if wait := c.transport.retryAt.Sub(now); wait > 0 && wait <= maxRateLimitWait {
		retryAt := formatUTC(c.transport.retryAt)
		return "", prefix, hint.New(manualContactHint, "the registry's rate limit is reached; retry after %s", retryAt)
	}

	// The RDAP library does not pass on HTTP errors, so the transport records them during the query.
	c.transport.lastErr = nil
	req := &rdap.Request{Type: rdap.IPRequest, Query: addr.String()}
	resp, err := c.rdap.Do(req.WithContext(ctx))
	if isUnregistered(err) {
		return "", Network(addr), nil
	}
	if err != nil {
		httpErr := c.transport.lastErr
		if rateLimit, ok := errors.AsType[*fetch.RetryAfterError](httpErr); ok {
			c.transport.retryAt = rateLimit.Until
		}
		cause := cmp.Or(httpErr, err) // the HTTP error is more specific and contains no URL
		return "", prefix, hint.New(manualContactHint, "cannot look up the abuse contact: %w", cause)
	}

	network, ok := resp.Object.(*rdap.IPNetwork)
	if !ok {
		return "", prefix, hint.New(manualContactHint, "the registry's RDAP response does not describe a network")
	}
	return findAbuseAddress(network.Entities, 0), cachePrefix(network, addr), nil
}

// isUnregistered reports whether an RDAP query failed because no registry has a network for the address.
func isUnregistered(err error) bool {
	e, ok := errors.AsType[*rdap.ClientError](err)
	return ok && (e.Type == rdap.ObjectDoesNotExist || e.Type == rdap.BootstrapNoMatch)
}

// findAbuseAddress returns the email address of the first entity with the abuse role. It searches nested entities too,
// because ARIN puts the contact inside the network's registrant.
func findAbuseAddress(entities []rdap.Entity, depth int) string {
	const maxDepth = 4
	if depth > maxDepth {
		return ""
	}

	for _, entity := range entities {
		if slices.Contains(entity.Roles, "abuse") && entity.VCard != nil {
			if address := preferredAddress(entity.VCard.Get("email")); address != "" {
				return address
			}
		}
		if address := findAbuseAddress(entity.Entities, depth+1); address != "" {
			return address
		}
	}
	return ""
}

// preferredAddress returns the email address with the lowest "pref" value (RFC 6350, section 5.3), or else the first.
// APNIC lists its helpdesk before its abuse contact.
func preferredAddress(emails []*rdap.VCardProperty) (best string) {
	minPref := math.MaxInt
	for _, email := range emails {
		pref := 101 // valid values range from 1 to 100, so an address without one sorts last
		if values := email.Parameters["pref"]; len(values) > 0 {
			if n, err := strconv.Atoi(values[0]); err == nil {
				pref = n
			}
		}

		address := strings.TrimSpace(strings.Join(email.Values(), ""))
		if pref < minPref && IsMailAddress(address) && isUsableContact(address) {
			best = address
			minPref = pref
		}
	}
	return best
}

// cachePrefix returns the prefix under which the abuse contact of a registered network is cached. The prefix contains
// addr and is no wider than a /24 or /48, because a large network may contain customer networks with their own abuse
// contacts.
func cachePrefix(network *rdap.IPNetwork, addr netip.Addr) netip.Prefix {
	// A malformed range has no prefixes.
	first, _ := netip.ParseAddr(network.StartAddress)
	last, _ := netip.ParseAddr(network.EndAddress)
	for _, p := range netipx.IPRangeFrom(first, last).Prefixes() {
		if p.Contains(addr) {
			return netip.PrefixFrom(addr, max(p.Bits(), Network(addr).Bits())).Masked()
		}
	}
	return netip.PrefixFrom(addr, addr.BitLen())
}

// Network returns the /24 or /48 that contains addr. At most one report a day is mailed for each such network.
func Network(addr netip.Addr) netip.Prefix {
	bits := 24
	if addr.Is6() {
		bits = 48
	}
	p, _ := addr.Prefix(bits)
	return p
}

// reverseLabels returns an IP address in the reversed notation of DNSBL queries, such as 7.2.0.192 for 192.0.2.7.
func reverseLabels(addr netip.Addr) string {
	name, _ := dns.ReverseAddr(addr.String())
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
