package score

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

func kindsWithRule() (list []maillog.Kind) {
	for k := range maillog.NumKinds {
		if k.Info().Rule != "" {
			list = append(list, k)
		}
	}
	return list
}

func TestKindsAndRulesAgree(t *testing.T) {
	for _, k := range kindsWithRule() {
		def := defaultRules[defaultRuleFor[k]]
		switch {
		case defaultRuleFor[k] == noRule:
			t.Errorf("kind %s names the rule %q, which is not in defaultRules", k, k.Info().Rule)
		case def.kind != k && def.name != PTRRejectedRule:
			t.Errorf("rule %s has the kind %s, want %s", def.name, def.kind, k)
		case def.cause == block.NoCause:
			t.Errorf("rule %s has no block cause", def.name)
		}
	}
	seen := map[string]bool{}
	for _, def := range defaultRules {
		if seen[def.name] {
			t.Errorf("two rules have the name %q", def.name)
		}
		seen[def.name] = true
		info := def.kind.Info()
		if def.kind != maillog.None && (info.Rule == "" || info.Weight <= 0) {
			t.Errorf("rule %s has the kind %s, which needs a Rule and a Weight in maillog/kinds.go", def.name, def.kind)
		}
		if def.isForgivable && def.points[CategoryProtocol] <= 0 {
			t.Errorf("rule %s is forgivable, but adds no points to CategoryProtocol", def.name)
		}
	}
}

func TestEvidenceIsCompleteForEachKind(t *testing.T) {
	for _, k := range kindsWithRule() {
		t.Run(k.String(), func(t *testing.T) {
			x := newServer()
			x.emit(k, 2, time.Second)
			x.restart(t)
			status, _ := x.Lookup(src, x.now)
			if got, want := status.Evidence.Describe(), "2 "+k.Info().Label.Plural; !strings.HasPrefix(got, want) {
				t.Errorf("evidence after two events and a restart is %q, want the prefix %q", got, want)
			}
			sent := status.Evidence.Summary()
			received, err := DecodeSummary(sent.Encode())
			if err != nil {
				t.Fatalf("decode the summary: %v", err)
			}
			rule := defaultRuleFor[k]
			want := []SummaryRule{{rule, 2, roundPoints(2 * defaultRules[rule].points[received.Category])}}
			if !slices.Equal(received.Rules, want) {
				t.Errorf("the replicated summary has the rules %v, want %v", received.Rules, want)
			}
		})
	}
}

// The state file and the summary identify kinds and rules by number. A new one needs no entry here if it comes last.
func TestReleasedNumbersAreUnchanged(t *testing.T) {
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
	check("rule", func(i int) fmt.Stringer { return Rule(i + 1) }, `
		unknown-recipient unknown-beside-good unknown-former unknown-to-bounce unknown-from-correspondent
		unknown-in-a-rush trap spam listed talks-first relay relay-same-domain relay-former too-many-errors
		protocol-error no-reverse-name name-refused greeting-refused sender-refused over-limit login-not-offered
		login-too-early weighted wrong-login wrong-login-nameless hammers-login hammers-recipient elsewhere known
		again accepted accepted-unnamed named-late new-reader same-reader regular-reader forgiven taken-back
		login mistyped complaint stalled stalled-no-name stalled-submission`)
}
