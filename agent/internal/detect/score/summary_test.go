package score

import (
	"encoding/hex"
	"fmt"
	"reflect"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/config/rules"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// TestSummaryMatchesEvidence checks that the summary replicated to peers has the same category, points and rules as the
// original evidence.
func TestSummaryMatchesEvidence(t *testing.T) {
	for _, c := range []struct {
		name, short, words, reason string
		run                        func(x *server)
	}{
		{"dictionary attack", "00020a", "dictionary attack, 100 points: 10 unknown recipients [unknown-recipient] +100", "unknown-recipient 10x", func(x *server) {
			x.emit(maillog.UnknownRecipient, 11, time.Second)
		}},
		{"listed", "09091300c801", "spam, 100 points: DNSBL listing [listed] +100", "listed", func(x *server) {
			x.enforceIf(x.ObserveListing(src, 100, "bl.example.net", x.now))
		}},
		{"relay attempts and points from peers", "", "protocol violations, 110 points: 4 relay attempts [relay] +60, reports from peers [elsewhere] +50", "relay 4x, elsewhere", func(x *server) {
			x.emit(maillog.RelayDenied, 4, 0)
			x.enforceIf(x.SetPeerScore(src, 50, 0, x.now))
		}},
	} {
		x := newServer()
		x.addBackgroundMail(300)
		c.run(x)
		if len(x.blocks) != 1 {
			t.Errorf("%s: %d blocks: %s", c.name, len(x.blocks), x.explain())
			continue
		}
		e := &x.blocks[0].Evidence
		e.ListNumbers = []uint16{9}
		g := e.Summary()
		short := g.Encode()
		read, err := DecodeSummary(short)
		if err != nil || read.Describe() != c.words || read.Reason() != c.reason || e.Reason() != c.reason {
			t.Errorf("%s: %x decodes to %q (reason %q, original reason %q), error %v; the breakdown is %q", c.name, string(short), read.Describe(), read.Reason(), e.Reason(), err, e.Breakdowns()[0].Describe())
		}
		if c.short != "" && hex.EncodeToString([]byte(short)) != c.short {
			t.Errorf("%s: %x, want %s", c.name, string(short), c.short)
		}
	}
	for want, g := range map[string]Summary{
		"failed login to an account under distributed brute force from about 300 IP addresses": {BruteForceSources: 300}, "7 offending hosts or subnets in this network": {Offenders: 7},
	} {
		if read, err := DecodeSummary(g.Encode()); err != nil || read.Describe() != want {
			t.Errorf("%+v: %q, %v", g, read.Describe(), err)
		}
	}
}

// TestEncodedSummaryFitsSizeLimit checks that any summary fits the size limit, and that it is marked as truncated if
// rules are omitted.
func TestEncodedSummaryFitsSizeLimit(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		g := Summary{
			Category: rules.Category(rapid.IntRange(0, int(rules.NumCategories)-1).Draw(t, "charge")),
			Points:   rapid.IntRange(1, 5000).Draw(t, "points"),
			Initial:  rapid.IntRange(-5000, 5000).Draw(t, "before"),
			Lists:    rapid.SliceOfN(rapid.Uint16Min(1), 0, maxSummaryLists).Draw(t, "lists"),
		}
		for range rapid.IntRange(0, 12).Draw(t, "rules") {
			r := SummaryRule{
				Rule:  rules.Rule(rapid.IntRange(1, int(rules.Count)-1).Draw(t, "rule")),
				Times: rapid.IntRange(0, 65535).Draw(t, "times"),
			}
			r.Points = r.defaultPoints(g.Category)
			if rapid.Bool().Draw(t, "unusual") {
				r.Points = rapid.IntRange(-10_000, 10_000).Draw(t, "of rule")
			}
			g.Rules = append(g.Rules, r)
		}
		short := g.Encode()
		read, err := DecodeSummary(short)
		if err != nil || len(short) > block.MaxGrounds {
			t.Fatalf("%x: %v", string(short), err)
		}
		if n := len(read.Rules); read.Truncated != (n < len(g.Rules)) || n < min(1, len(g.Rules)) {
			t.Fatalf("decoded %d of %d rules, truncated: %v", n, len(g.Rules), read.Truncated)
		} else if g.Rules, g.Truncated = g.Rules[:n], read.Truncated; fmt.Sprint(g) != fmt.Sprint(read) {
			t.Fatalf("%+v became %+v", g, read)
		}
	})
}

// FuzzGrounds checks that an arbitrary summary from a peer can neither cause a panic nor inject text.
func FuzzGrounds(f *testing.F) {
	for _, g := range []Summary{{BruteForceSources: 3}, {Offenders: 4}, {Points: 100, Initial: -3, Lists: []uint16{1, 40_000}, Rules: []SummaryRule{{rules.UnknownRecipient, 10, 100}, {rules.Spamtrap, 1, 7}}}} {
		f.Add(string(g.Encode()))
	}
	f.Fuzz(func(t *testing.T, s string) {
		if len(s) > block.MaxGrounds {
			return
		}
		g, err := DecodeSummary(block.Grounds(s))
		if err != nil {
			if !reflect.DeepEqual(g, Summary{}) {
				t.Fatalf("DecodeSummary returned %+v together with an error", g)
			}
			return
		}
		for _, words := range []string{g.Describe(), g.Reason()} {
			unexpected := strings.Trim(strings.ToLower(words), "abcdefghijklmnopqrstuvwxyz0123456789-+,:[] ")
			if unexpected != "" || len(words) > 50*block.MaxGrounds { // a rule takes two bytes, and under 100 as text
				t.Fatalf("%x is %q", s, words)
			}
		}
	})
}
