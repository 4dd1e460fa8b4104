package score

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/config/rules"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// kindsWithRule returns the kinds of event for which a scoring rule adds points.
func kindsWithRule() (list []maillog.Kind) {
	for k := range maillog.NumKinds {
		if k.Info().Rule != "" && k != maillog.RateLimit { // that has no points by default
			list = append(list, k)
		}
	}
	return list
}

// The table of event kinds and the table of rules refer to each other, and must agree.
func TestKindsAndRulesAgree(t *testing.T) {
	for _, k := range kindsWithRule() {
		def := rules.Defaults[rules.ForKind[k]]
		switch {
		case rules.ForKind[k] == rules.None:
			t.Errorf("kind %s names the rule %q, want one in rules.Defaults", k, k.Info().Rule)
		case def.Kind != k && def.Name != rules.PTRRejectedName:
			t.Errorf("rule %s has the kind %s, want %s", def.Name, def.Kind, k)
		case def.Cause == block.NoCause:
			t.Errorf("rule %s has no block cause, want one", def.Name)
		}
	}

	seen := map[string]bool{}
	for _, def := range rules.Defaults {
		if seen[def.Name] {
			t.Errorf("two rules have the name %q, want unique names", def.Name)
		}
		seen[def.Name] = true

		info := def.Kind.Info()
		if def.Kind != maillog.None && (info.Rule == "" || info.Weight <= 0) {
			t.Errorf("rule %s has the kind %s, which needs a Rule and a Weight in maillog/kinds.go", def.Name, def.Kind)
		}
		if def.IsForgivable && def.Points[rules.CategoryProtocol] <= 0 {
			t.Errorf("rule %s is forgivable, but adds no points to CategoryProtocol", def.Name)
		}
	}
}

// Two events of any kind show in the evidence after a restart, and in the summary that peers receive.
func TestEvidenceIsCompleteForEachKind(t *testing.T) {
	for _, k := range kindsWithRule() {
		t.Run(k.String(), func(t *testing.T) {
			srv := newServer()
			srv.emit(k, 2, time.Second)
			srv.restart(t)

			status := srv.status()
			if got, want := status.Evidence.Describe(), "2 "+k.Info().Label.Plural; !strings.HasPrefix(got, want) {
				t.Errorf("evidence after two events and a restart is %q, want the prefix %q", got, want)
			}

			received := replicate(t, status.Evidence.Summary())

			rule := rules.ForKind[k]
			pointsPerEvent := rules.Defaults[rule].Points[received.Category]
			want := []SummaryRule{{Rule: rule, Times: 2, Points: roundPoints(2 * pointsPerEvent)}}
			if !slices.Equal(received.Rules, want) {
				t.Errorf("the replicated summary has the rules %v, want %v", received.Rules, want)
			}
		})
	}
}

// The state file and the summary identify kinds and rules by number. A new one needs no entry here if it comes last.
func TestReleasedNumbersAreUnchanged(t *testing.T) {
	// check compares the name of each number, from 0 on, with the list of released names.
	check := func(what string, name func(int) fmt.Stringer, released string) {
		for i, want := range strings.Fields(released) {
			if got := name(i).String(); got != want {
				t.Fatalf("%s %s has the stored number of %s; add new ones at the end", what, got, want)
			}
		}
	}

	check("kind", func(i int) fmt.Stringer { return maillog.Kind(i) }, `
		none connect disconnect unknown_recipient dnsbl_reject relay_denied auth_failure auth_success
		no_rdns helo_reject sender_reject pregreet protocol_error too_many_errors rate_limit greylisted
		spam_reject delivered lost_connection other trap recipient dns_listed written complaint`)
	check("counted kind", func(i int) fmt.Stringer { return storedKinds[i] }, `
		unknown_recipient dnsbl_reject relay_denied auth_failure no_rdns helo_reject sender_reject
		pregreet protocol_error too_many_errors rate_limit greylisted spam_reject lost_connection trap
		dns_listed`)
	// Rule 0 is rules.None.
	check("rule", func(i int) fmt.Stringer { return rules.Rule(i + 1) }, `
		unknown-recipient unknown-beside-good unknown-former unknown-to-bounce unknown-from-correspondent
		unknown-in-a-rush trap spam listed talks-first relay relay-same-domain relay-former too-many-errors
		protocol-error no-reverse-name name-refused greeting-refused sender-refused over-limit login-not-offered
		login-too-early weighted wrong-login wrong-login-nameless hammers-login hammers-recipient elsewhere known
		again accepted accepted-unnamed named-late new-reader same-reader regular-reader forgiven taken-back
		login mistyped complaint stalled stalled-no-name stalled-submission`)
}

// TestNoRDNSWeightScalesItsRule checks the score that one rejection because of a PTR record adds.
func TestNoRDNSWeightScalesItsRule(t *testing.T) {
	for weights, want := range map[string]float64{
		"{}":                             1,
		"{no_rdns: 1}":                   1,
		"{no_rdns: 30}":                  30,
		"{no_rdns: 0}":                   0,
		"{no_rdns: 30, name-refused: 4}": 4, // the points of the rule override the weight
	} {
		cfg, err := config.Parse("test.yaml", []byte("weights: "+weights+"\n"))
		if err != nil {
			t.Fatal(err)
		}

		const seed = 1
		s := New(NewConfig(cfg.Scoring, seed))
		now := t0
		client := netip.MustParseAddr("198.51.100.7")
		s.Observe(&maillog.Event{Kind: maillog.NoRDNS, Source: client, Time: now, Count: 1}, now)

		status, _ := s.Lookup(client, now)
		wantEqual(t, "weights "+weights+": score", status.Evidence.Score, want)
		wantEqual(t, "weights "+weights+": points shown", cfg.Settings().Points[rules.PTRRejectedName], want)
	}
}
