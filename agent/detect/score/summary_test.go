package score

import (
	"encoding/hex"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"pgregory.net/rapid"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config/rules"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// replicate returns a summary as a peer receives it.
func replicate(t *testing.T, sm Summary) Summary {
	t.Helper()
	encoded := sm.Encode()
	decoded, err := DecodeSummary(encoded)
	if err != nil {
		t.Fatalf("DecodeSummary(%x): %v", string(encoded), err)
	}
	return decoded
}

// TestSummaryMatchesEvidence checks that the summary replicated to peers has the same category, points and rules as the
// original evidence.
func TestSummaryMatchesEvidence(t *testing.T) {
	for _, tt := range []struct {
		name    string
		run     func(srv *server)
		encoded string // in hexadecimal; not checked if empty
		text    string
		reason  string
	}{
		{
			name:    "dictionary attack",
			run:     func(srv *server) { srv.emit(maillog.UnknownRecipient, 11, time.Second) },
			encoded: "00020a", // pins the wire format
			text:    "dictionary attack, 100 points: 10 unknown recipients [unknown-recipient] +100",
			reason:  "unknown-recipient 10x",
		},
		{
			name:    "listed",
			run:     func(srv *server) { srv.findListing(100) },
			encoded: "09091300c801",
			text:    "spam, 100 points: DNSBL listing [listed] +100",
			reason:  "listed",
		},
		{
			name: "relay attempts and points from peers",
			run: func(srv *server) {
				srv.emit(maillog.RelayDenied, 4, noPause)
				srv.receivePeerPoints(50)
			},
			text:   "protocol violations, 110 points: 4 relay attempts [relay] +60, reports from peers [elsewhere] +50",
			reason: "relay 4x, elsewhere",
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			srv := newServerWithOtherSenders()
			tt.run(srv)
			srv.wantBlocks(t, "after the attack", 1)

			evidence := &srv.blocks[0].Evidence
			evidence.ListNumbers = []uint16{9} // any DNSBL
			wantEqual(t, "original reason", evidence.Reason(), tt.reason)

			summary := evidence.Summary()
			if tt.encoded != "" {
				wantEqual(t, "encoded summary", hex.EncodeToString([]byte(summary.Encode())), tt.encoded)
			}

			replicated := replicate(t, summary)
			wantEqual(t, "replicated text", replicated.Describe(), tt.text)
			wantEqual(t, "replicated reason", replicated.Reason(), tt.reason)
		})
	}
}

func TestSummariesWithoutRulesAreReplicated(t *testing.T) {
	bruteForce := replicate(t, Summary{BruteForceSources: 300})
	wantEqual(t, "text for distributed brute force", bruteForce.Describe(),
		"failed login to an account under distributed brute force from about 300 IP addresses")

	network := replicate(t, Summary{Offenders: 7})
	wantEqual(t, "text for a network", network.Describe(), "7 offending hosts or subnets in this network")
}

// TestEncodedSummaryFitsSizeLimit checks that any summary fits the size limit, and that it is marked as truncated if
// rules are omitted.
func TestEncodedSummaryFitsSizeLimit(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		summary := Summary{
			Category: rules.Category(rapid.IntRange(0, int(rules.NumCategories)-1).Draw(t, "category")),
			Points:   rapid.IntRange(1, 5000).Draw(t, "points"),
			Initial:  rapid.IntRange(-5000, 5000).Draw(t, "initial"),
			Lists:    rapid.SliceOfN(rapid.Uint16Min(1), 0, maxSummaryLists).Draw(t, "lists"),
		}
		for range rapid.IntRange(0, 12).Draw(t, "rules") {
			r := SummaryRule{
				Rule:  rules.Rule(rapid.IntRange(1, int(rules.Count)-1).Draw(t, "rule")),
				Times: rapid.IntRange(0, 65535).Draw(t, "times"),
			}
			r.Points = r.defaultPoints(summary.Category)
			if rapid.Bool().Draw(t, "unusual") {
				r.Points = rapid.IntRange(-10_000, 10_000).Draw(t, "of rule")
			}
			summary.Rules = append(summary.Rules, r)
		}

		encoded := summary.Encode()
		if len(encoded) > block.MaxGrounds {
			t.Fatalf("Encode returned %d bytes, want at most %d", len(encoded), block.MaxGrounds)
		}
		got, err := DecodeSummary(encoded)
		if err != nil {
			t.Fatalf("DecodeSummary(%x): %v", string(encoded), err)
		}

		kept := len(got.Rules)
		if kept == 0 && len(summary.Rules) > 0 {
			t.Fatalf("none of %d rules is kept, want at least one", len(summary.Rules))
		}

		want := summary
		want.Rules = summary.Rules[:kept]
		want.Truncated = kept < len(summary.Rules)
		if diff := cmp.Diff(want, got, cmpopts.EquateEmpty()); diff != "" {
			t.Fatalf("DecodeSummary(%x) mismatch (-want +got):\n%s", string(encoded), diff)
		}
	})
}

// FuzzGrounds checks that an arbitrary summary from a peer can neither cause a panic nor inject text.
func FuzzGrounds(f *testing.F) {
	for _, summary := range []Summary{
		{BruteForceSources: 3},
		{Offenders: 4},
		{
			Points:  100,
			Initial: -3,
			Lists:   []uint16{1, 40_000},
			Rules:   []SummaryRule{{rules.UnknownRecipient, 10, 100}, {rules.Spamtrap, 1, 7}},
		},
	} {
		f.Add(string(summary.Encode()))
	}

	f.Fuzz(func(t *testing.T, encoded string) {
		if len(encoded) > block.MaxGrounds {
			return
		}

		summary, err := DecodeSummary(block.Grounds(encoded))
		if err != nil {
			if !reflect.DeepEqual(summary, Summary{}) {
				t.Fatalf("DecodeSummary(%x) = %+v, %v; want a zero summary with the error", encoded, summary, err)
			}
			return
		}

		for _, words := range []string{summary.Describe(), summary.Reason()} {
			unexpected := strings.Trim(strings.ToLower(words), "abcdefghijklmnopqrstuvwxyz0123456789-+,:[] ")
			if unexpected != "" || len(words) > 50*block.MaxGrounds { // a rule takes two bytes, and under 100 as text
				t.Fatalf("the summary %x is described as %q, want a short text of plain characters", encoded, words)
			}
		}
	})
}
