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

	"github.com/mxshield/mxshield/agent/hint"
)

// registry is IANA and a registry in one. It answers with what a test sets.
type registry struct {
	mu     sync.Mutex
	answer http.HandlerFunc
	asked  []string // addresses
	url    string
}

func (r *registry) ServeHTTP(w http.ResponseWriter, q *http.Request) {
	if q.URL.Path == "/ipv4.json" || q.URL.Path == "/ipv6.json" { // RFC 9224
		fmt.Fprintf(w, `{"version":"1.0","publication":"2026-01-01T00:00:00Z","services":[[["198.18.0.0/15","2001:db8::/32"],["%s/"]]]}`, r.url)
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.asked = append(r.asked, strings.TrimPrefix(q.URL.Path, "/ip/"))
	r.answer(w, q)
}

// network answers with a network and an abuse desk that is inside its owner, as ARIN has it.
func network(first, last, desk string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/rdap+json")
		fmt.Fprintf(w, `{"objectClassName":"ip network","startAddress":%q,"endAddress":%q,"entities":[
			{"objectClassName":"entity","roles":["registrant"],"vcardArray":["vcard",[["version",{},"text","4.0"],["email",{},"text","owner@example.net"]]],
			 "entities":[{"objectClassName":"entity","roles":["abuse","technical"],"vcardArray":["vcard",[["version",{},"text","4.0"],["email",{},"text",%q]]]}]}]}`,
			first, last, desk)
	}
}

func status(code int, header ...string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		for i := 0; i < len(header); i += 2 {
			w.Header().Set(header[i], header[i+1])
		}
		w.WriteHeader(code)
	}
}

func noTexts(context.Context, string) ([]string, error) { return nil, nil }

func newRegistry(t *testing.T, txt TXT) (*registry, *Contacts) {
	t.Helper()
	r := &registry{}
	srv := httptest.NewServer(r)
	t.Cleanup(srv.Close)
	r.url = srv.URL
	c, err := NewContacts(txt, "test", srv.URL, nil)
	if err != nil {
		t.Fatal(err)
	}
	return r, c
}

// TestContactByDNS: the DNS answers first. An answer that would write into the header of the mail is none.
func TestContactByDNS(t *testing.T) {
	r, c := newRegistry(t, func(_ context.Context, name string) ([]string, error) {
		switch name {
		case "7.0.18.198." + Zone:
			return []string{"abuse@example.net"}, nil
		case "8.0.18.198." + Zone:
			return []string{"a@b.example\r\nBcc: c@d.example", "<x@example.net>", "x y@example.net,second@example.net"}, nil
		case "10.0.18.198." + Zone:
			return []string{"first@example.net,second@example.net"}, nil
		case "11.0.18.198." + Zone:
			return []string{"removed@lacnic.net"}, nil
		case "12.0.18.198." + Zone:
			return []string{"noreply@example.net,desk@example.net"}, nil
		case "7.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.8.b.d.0.1.0.0.2." + Zone:
			return []string{"six@example.net"}, nil
		}
		return nil, errors.New("no answer")
	})
	r.answer = network("198.18.0.0", "198.19.255.255", "registry@example.net")
	for a, want := range map[string]string{
		"198.18.0.7": "abuse@example.net", "2001:db8::7": "six@example.net", "198.18.0.9": "registry@example.net",
		"198.18.0.8": "registry@example.net", "198.18.0.10": "first@example.net",
		"198.18.0.11": "registry@example.net", "198.18.0.12": "desk@example.net",
	} {
		if got, err := c.Find(t.Context(), netip.MustParseAddr(a), time.Now()); err != nil || got.Address != want {
			t.Errorf("%s: %v %v", a, got, err)
		}
	}
}

// TestPreferredDesk: APNIC names its help desk before the abuse desk, and tells by "pref" which is which.
func TestPreferredDesk(t *testing.T) {
	card, err := rdap.NewVCard([]byte(`["vcard",[["version",{},"text","4.0"],["email",{},"text","help@example.net"],["email",{"pref":"2"},"text","second@example.net"],["email",{"pref":"1"},"text","abuse@example.net"]]]`))
	if err != nil {
		t.Fatal(err)
	}
	if got := preferred(card.Get("email")); got != "abuse@example.net" {
		t.Errorf("%q", got)
	}
}

// TestContactByRDAP: a registry is asked once for a network, in weeks and over a restart. Its answer holds for no larger part of the
// network than has one customer.
func TestContactByRDAP(t *testing.T) {
	r, c := newRegistry(t, noTexts)
	now := time.Now()
	find := func(c *Contacts, a string, now time.Time) string {
		t.Helper()
		got, err := c.Find(t.Context(), netip.MustParseAddr(a), now)
		if err != nil {
			return hint.Text(err)
		}
		return got.Address
	}
	r.answer = network("198.18.0.0", "198.18.255.255", "wide@example.net")
	find(c, "198.18.1.1", now)
	r.answer = network("198.18.2.8", "198.18.2.15", "customer@example.net")
	find(c, "198.18.2.9", now)
	r.answer = network("198.18.2.0", "198.18.2.7", "other@example.net")
	saved, ok := c.Save()
	if !ok {
		t.Fatal("nothing is to be saved")
	}
	next, err := NewContacts(noTexts, "test", r.url, saved)
	if err != nil {
		t.Fatal(err)
	}
	for a, want := range map[string]string{"198.18.1.200": "wide@example.net", "198.18.2.14": "customer@example.net", "198.18.2.1": "other@example.net"} {
		if got := find(next, a, now.Add(20*24*time.Hour)); got != want {
			t.Errorf("%s: %s", a, got)
		}
	}
	if len(r.asked) != 3 {
		t.Errorf("asked about %v", r.asked)
	}
}

// TestRegistryInTrouble: whatever a registry answers, there is a clear error, and no address that is none.
func TestRegistryInTrouble(t *testing.T) {
	for name, c := range map[string]struct {
		answer http.HandlerFunc
		want   string
	}{
		"injection": {network("198.18.0.0", "198.18.0.255", "a@b.example\r\nBcc: c@d.example"), "nobody is named"},
		"no desk":   {network("198.18.0.0", "198.18.0.255", ""), "nobody is named"},
		"not there": {status(404), "nobody is named"},
		"limit":     {status(429, "Retry-After", "3600"), "wants to be asked again after"},
		"broken":    {status(500), "the registry answers 500 Internal Server Error"},
		"malformed": {func(w http.ResponseWriter, _ *http.Request) {
			fmt.Fprint(w, `{"objectClassName":"ip network","entities":[[[`)
		}, "cannot be looked up"},
		"a page": {func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, `<html>Log in</html>`) }, "cannot be looked up"},
		"other": {func(w http.ResponseWriter, _ *http.Request) {
			fmt.Fprint(w, `{"objectClassName":"domain","ldhName":"x"}`)
		}, "is about no network"},
		"huge": {func(w http.ResponseWriter, _ *http.Request) {
			for range 3000 {
				fmt.Fprint(w, strings.Repeat(" ", 1000))
			}
		}, "longer than"},
	} {
		t.Run(name, func(t *testing.T) {
			r, find := newRegistry(t, noTexts)
			r.answer = c.answer
			got, err := find.Find(t.Context(), netip.MustParseAddr("198.18.0.7"), time.Now())
			if err == nil || !strings.Contains(err.Error(), c.want) || strings.Contains(err.Error(), "http://") || hint.Of(err) == "" {
				t.Errorf("%v %v", got, err)
			}
		})
	}
	t.Run("slow", func(t *testing.T) {
		r, find := newRegistry(t, noTexts)
		ctx, cancel := context.WithCancel(t.Context())
		r.answer = func(_ http.ResponseWriter, q *http.Request) { cancel(); <-q.Context().Done() }
		if got, err := find.Find(ctx, netip.MustParseAddr("198.18.0.7"), time.Now()); err == nil {
			t.Error(got)
		}
	})
	t.Run("limit holds", func(t *testing.T) {
		r, find := newRegistry(t, noTexts)
		r.answer = status(429, "Retry-After", "3600")
		for _, a := range []string{"198.18.0.7", "198.18.1.7", "198.18.2.7"} {
			if _, err := find.Find(t.Context(), netip.MustParseAddr(a), time.Now()); err == nil {
				t.Error(a)
			}
		}
		if len(r.asked) != 1 {
			t.Errorf("asked about %v", r.asked)
		}
	})
}
