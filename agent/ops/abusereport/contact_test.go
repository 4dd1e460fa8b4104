package abusereport

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/openrdap/rdap"

	"github.com/mxshield/mxshield/agent/lib/hint"
)

// fakeRegistry serves both IANA's bootstrap files and RDAP queries, with the response that a test sets.
type fakeRegistry struct {
	mu      sync.Mutex
	handler http.HandlerFunc
	queries []string // queried IP addresses
	url     string
}

func (r *fakeRegistry) ServeHTTP(w http.ResponseWriter, req *http.Request) {
	if req.URL.Path == "/ipv4.json" || req.URL.Path == "/ipv6.json" { // bootstrap files (RFC 9224)
		fmt.Fprintf(w, `{"version":"1.0","publication":"2026-01-01T00:00:00Z",`+
			`"services":[[["198.18.0.0/15","2001:db8::/32"],["%s/"]]]}`, r.url)
		return
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	r.queries = append(r.queries, strings.TrimPrefix(req.URL.Path, "/ip/"))
	r.handler(w, req)
}

// networkResponse returns a handler that serves a network whose abuse contact is nested in its registrant, as at ARIN.
func networkResponse(first, last, contact string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/rdap+json")
		fmt.Fprintf(w, `{"objectClassName":"ip network","startAddress":%q,"endAddress":%q,"entities":[
			{"objectClassName":"entity","roles":["registrant"],
			 "vcardArray":["vcard",[["version",{},"text","4.0"],["email",{},"text","owner@example.net"]]],
			 "entities":[{"objectClassName":"entity","roles":["abuse","technical"],
			  "vcardArray":["vcard",[["version",{},"text","4.0"],["email",{},"text",%q]]]}]}]}`,
			first, last, contact)
	}
}

func statusResponse(code int, header ...string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		for i := 0; i < len(header); i += 2 {
			w.Header().Set(header[i], header[i+1])
		}
		w.WriteHeader(code)
	}
}

func noTXTRecords(context.Context, string) ([]string, error) { return nil, nil }

func newFakeRegistry(t *testing.T, txt TXTLookup) (*fakeRegistry, *ContactFinder) {
	t.Helper()
	r := &fakeRegistry{}
	srv := httptest.NewServer(r)
	t.Cleanup(srv.Close)
	r.url = srv.URL

	c, err := NewContactFinder(txt, "test", srv.URL, nil)
	if err != nil {
		t.Fatal(err)
	}
	return r, c
}

// The DNS takes precedence over RDAP. A record that would inject a header field is ignored.
func TestFindContactPrefersDNS(t *testing.T) {
	registry, finder := newFakeRegistry(t, func(_ context.Context, name string) ([]string, error) {
		switch name {
		case "7.0.18.198." + ContactZone:
			return []string{"abuse@example.net"}, nil
		case "8.0.18.198." + ContactZone:
			return []string{
				"a@b.example\r\nBcc: c@d.example",
				"<x@example.net>",
				"x y@example.net,second@example.net",
			}, nil
		case "10.0.18.198." + ContactZone:
			return []string{"first@example.net,second@example.net"}, nil
		case "11.0.18.198." + ContactZone:
			return []string{"removed@lacnic.net"}, nil
		case "12.0.18.198." + ContactZone:
			return []string{"noreply@example.net,desk@example.net"}, nil
		case "7.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.8.b.d.0.1.0.0.2." + ContactZone:
			return []string{"six@example.net"}, nil
		}
		return nil, errors.New("no response")
	})
	registry.handler = networkResponse("198.18.0.0", "198.19.255.255", "registry@example.net")

	for a, want := range map[string]string{
		"198.18.0.7":  "abuse@example.net",
		"2001:db8::7": "six@example.net",
		"198.18.0.8":  "registry@example.net", // the records are malformed
		"198.18.0.9":  "registry@example.net", // the DNS does not respond
		"198.18.0.10": "first@example.net",
		"198.18.0.11": "registry@example.net", // the record is a placeholder
		"198.18.0.12": "desk@example.net",
	} {
		got, err := finder.Find(t.Context(), netip.MustParseAddr(a), time.Now())
		if err != nil || got.Address != want {
			t.Errorf("Find(%s) = %v, %v, want %s", a, got, err, want)
		}
	}
}

// APNIC lists its helpdesk before its abuse contact and distinguishes them by the "pref" parameter.
func TestPreferredAddressHonoursVCardPref(t *testing.T) {
	card, err := rdap.NewVCard([]byte(`["vcard",[["version",{},"text","4.0"],` +
		`["email",{},"text","help@example.net"],` +
		`["email",{"pref":"2"},"text","second@example.net"],` +
		`["email",{"pref":"1"},"text","abuse@example.net"]]]`))
	if err != nil {
		t.Fatal(err)
	}
	if got := preferredAddress(card.Get("email")); got != "abuse@example.net" {
		t.Errorf("preferredAddress = %q, want abuse@example.net", got)
	}
}

// An RDAP result is cached for weeks and across a restart. It applies only to a prefix small enough to belong to one
// customer.
func TestFindContactCachesRDAPResults(t *testing.T) {
	registry, finder := newFakeRegistry(t, noTXTRecords)
	now := time.Now()
	find := func(finder *ContactFinder, a string, now time.Time) string {
		t.Helper()
		got, err := finder.Find(t.Context(), netip.MustParseAddr(a), now)
		if err != nil {
			return hint.Text(err)
		}
		return got.Address
	}

	// The contacts of a /16 and of a /29 are looked up. Any further query gets a third contact.
	registry.handler = networkResponse("198.18.0.0", "198.18.255.255", "wide@example.net")
	find(finder, "198.18.1.1", now)
	registry.handler = networkResponse("198.18.2.8", "198.18.2.15", "customer@example.net")
	find(finder, "198.18.2.9", now)
	registry.handler = networkResponse("198.18.2.0", "198.18.2.7", "other@example.net")

	saved, ok := finder.Save()
	if !ok {
		t.Fatal("Save reported no change")
	}
	next, err := NewContactFinder(noTXTRecords, "test", registry.url, saved)
	if err != nil {
		t.Fatal(err)
	}

	for a, want := range map[string]string{
		"198.18.1.200": "wide@example.net",     // cached for the /24
		"198.18.2.14":  "customer@example.net", // cached for the /29
		"198.18.2.1":   "other@example.net",    // outside the /29
	} {
		if got := find(next, a, now.Add(20*24*time.Hour)); got != want {
			t.Errorf("Find(%s) after a restart = %s, want %s", a, got, want)
		}
	}
	if len(registry.queries) != 3 {
		t.Errorf("RDAP queries = %v, want 3", registry.queries)
	}
}

// Every bad response from a registry yields a clear error and never an invalid address.
func TestFindContactReportsRegistryErrors(t *testing.T) {
	for name, tt := range map[string]struct {
		handler http.HandlerFunc
		want    string
	}{
		"injection": {
			networkResponse("198.18.0.0", "198.18.0.255", "a@b.example\r\nBcc: c@d.example"),
			"no abuse contact is published",
		},
		"no contact": {networkResponse("198.18.0.0", "198.18.0.255", ""), "no abuse contact is published"},
		"not found":  {statusResponse(404), "no abuse contact is published"},
		"limit":      {statusResponse(429, "Retry-After", "3600"), "429 Too Many Requests; retry after"},
		"error":      {statusResponse(500), "the registry returned 500 Internal Server Error"},
		"malformed": {
			respond(200, `{"objectClassName":"ip network","entities":[[[`),
			"cannot look up the abuse contact",
		},
		"HTML page": {respond(200, `<html>Log in</html>`), "cannot look up the abuse contact"},
		"other":     {respond(200, `{"objectClassName":"domain","ldhName":"x"}`), "does not describe a network"},
		"huge":      {respond(200, strings.Repeat(" ", 3_000_000)), "larger than"},
	} {
		t.Run(name, func(t *testing.T) {
			registry, finder := newFakeRegistry(t, noTXTRecords)
			registry.handler = tt.handler

			got, err := finder.Find(t.Context(), netip.MustParseAddr("198.18.0.7"), time.Now())
			if err == nil || !strings.Contains(err.Error(), tt.want) {
				t.Fatalf("Find = %v, %v, want an error that contains %q", got, err, tt.want)
			}
			if strings.Contains(err.Error(), "http://") || hint.Of(err) == "" {
				t.Errorf("Find returned %q with the hint %q, want a hint and no URL", err, hint.Of(err))
			}
		})
	}

	t.Run("slow", func(t *testing.T) {
		registry, finder := newFakeRegistry(t, noTXTRecords)
		ctx, cancel := context.WithCancel(t.Context())
		registry.handler = func(_ http.ResponseWriter, q *http.Request) {
			cancel()
			<-q.Context().Done()
		}
		if got, err := finder.Find(ctx, netip.MustParseAddr("198.18.0.7"), time.Now()); err == nil {
			t.Errorf("canceled Find = %v, want an error", got)
		}
	})

	t.Run("rate limit is remembered", func(t *testing.T) {
		registry, finder := newFakeRegistry(t, noTXTRecords)
		registry.handler = statusResponse(429, "Retry-After", "3600")
		for _, a := range []string{"198.18.0.7", "198.18.1.7", "198.18.2.7"} {
			if _, err := finder.Find(t.Context(), netip.MustParseAddr(a), time.Now()); err == nil {
				t.Errorf("Find(%s) succeeded, want a rate limit error", a)
			}
		}
		if len(registry.queries) != 1 {
			t.Errorf("RDAP queries = %v, want 1", registry.queries)
		}
	})
}
