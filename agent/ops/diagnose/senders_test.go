package diagnose

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/agent/lib/resolve"
)

// txtResolver serves TXT records and counts queries. If it has no record, it blocks until the context ends.
type txtResolver struct {
	txt     func(name string) string
	mu      sync.Mutex
	queries int
}

func (r *txtResolver) Lookup(ctx context.Context, name string, qtype uint16) (resolve.Answer, error) {
	r.mu.Lock()
	r.queries++
	r.mu.Unlock()

	text := r.txt(name)
	if text == "" {
		<-ctx.Done()
		return resolve.Answer{}, &resolve.Error{Kind: resolve.Stopped, Name: name, Type: qtype, Err: ctx.Err()}
	}
	if qtype != dns.TypeTXT {
		return resolve.Answer{NoData: true}, nil
	}
	return resolve.Answer{Records: []dns.RR{&dns.TXT{Txt: []string{text}}}}, nil
}

// TestFindSendersBoundsSPFQueries checks that an SPF record with endless includes costs a bounded number of queries and
// still yields the senders found so far.
func TestFindSendersBoundsSPFQueries(t *testing.T) {
	for what, text := range map[string]func(string) string{
		"new names": func(name string) string {
			return "v=spf1 ip4:192.0.2.1 include:a." + name + " include:b." + name + " -all"
		},
		"a circle": func(string) string { return "v=spf1 ip4:192.0.2.1 include:evil.example redirect=evil.example" },
		"wide":     func(string) string { return "v=spf1 ip4:192.0.2.1 ip4:0.0.0.0/0 +all" },
	} {
		r := &txtResolver{txt: text}
		got := FindSenders(t.Context(), r, "evil.example")
		if r.queries > 250 {
			t.Errorf("%s: %d DNS queries, want at most 250", what, r.queries)
		}
		if len(got.All) != 1 || got.All[0].Prefix.String() != "192.0.2.1/32" {
			t.Errorf("%s: senders = %+v, want only 192.0.2.1/32", what, got.All)
		}
	}
}

func TestFindSendersReportsTimedOutLookups(t *testing.T) {
	r := &txtResolver{txt: func(name string) string {
		if strings.HasPrefix(name, "silent") {
			return ""
		}
		return "v=spf1 ip4:192.0.2.1 include:silent.example -all"
	}}

	ctx, stop := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer stop()
	got := FindSenders(ctx, r, "partner.example")
	if len(got.All) != 1 || got.StrictSPF {
		t.Errorf("FindSenders(partner.example) = %+v, want one sender and no strict SPF", got)
	}
	if !strings.Contains(fmt.Sprint(got.LookupErrors), "include:silent.example") {
		t.Errorf("lookup errors = %q, want one about include:silent.example", got.LookupErrors)
	}

	// The queries for A, AAAA, MX and TXT records all fail.
	got = FindSenders(ctx, r, "silent.example")
	if len(got.All) != 0 || len(got.LookupErrors) != 4 {
		t.Errorf("FindSenders(silent.example) = %+v, want no senders and 4 lookup errors", got)
	}
}

func TestFindSendersDetectsStrictSPF(t *testing.T) {
	records := map[string]string{
		"hard.example.":    "v=spf1 ip4:192.0.2.1 -all",
		"soft.example.":    "v=spf1 ip4:192.0.2.1 ~ALL",
		"neutral.example.": "v=spf1 ip4:192.0.2.1 ?all",
		"open.example.":    "v=spf1 ip4:192.0.2.1",
		"on.example.":      "v=spf1 redirect=hard.example",
		"circle.example.":  "v=spf1 redirect=circle.example",
	}

	resolver := &txtResolver{txt: func(name string) string { return records[name] }}

	for name, want := range map[string]bool{
		"hard": true, "soft": true, "neutral": false, "open": false, "on": true, "circle": false,
	} {
		if got := FindSenders(t.Context(), resolver, name+".example"); got.StrictSPF != want {
			t.Errorf("FindSenders(%s.example).StrictSPF = %t, want %t", name, got.StrictSPF, want)
		}
	}
}
