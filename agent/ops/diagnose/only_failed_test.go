package diagnose

import (
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/accounts"
	"github.com/mxshield/mxshield/agent/logs/logsearch"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// serviceWithFailures returns a Service without a cluster, on which logins have failed from a client.
func serviceWithFailures(t *testing.T, client string, logins ...string) *Service {
	s := newTestService(t, logsearch.Result{})
	s.Logins = accounts.New(30 * 24 * time.Hour)
	for _, login := range logins {
		failure := maillog.Event{Kind: maillog.AuthFailure, Login: []byte(login), Source: netip.MustParseAddr(client)}
		s.Logins.Observe(&failure, now)
	}
	return s
}

func TestNameThatHasOnlyFailedLeadsToItsAddress(t *testing.T) {
	for _, tt := range []struct{ login, query string }{
		{"emil", "emil"},
		{"emil", "emil@ours.example"},
		{"Emil@ours.example", "emil"},
		{"emil@ours.example", "emil@ours.example"},
		{"emil.doe", "emil.doe"},
		{"typo.li", "typo.li"},
	} {
		for client, isBlocked := range map[string]bool{"192.0.2.20": true, "198.18.0.1": false} {
			answer := serviceWithFailures(t, client, tt.login).Diagnose(t.Context(), tt.query)

			checkAdvice(t, &answer, "") // the client may be an attacker
			if strings.Contains(answer.Words, client) != isBlocked || strings.Contains(answer.Words, "spell") {
				t.Errorf("%s has failed from %s, and the answer for %s is %q", tt.login, client, tt.query, answer.Words)
			}
		}
	}
}

func TestGuessedNameDoesNotMakeSenderAnAccount(t *testing.T) {
	for _, name := range []string{"friend.example", "kim@friend.example"} {
		answer := serviceWithFailures(t, "192.0.2.20", name).Diagnose(t.Context(), name)

		wantAnswer(t, name, &answer, control.ResultFree, "Mail from "+name+" is not blocked")
	}
}

func TestAnswerNamesBlockedNetwork(t *testing.T) {
	s := newTestService(t, logsearch.Result{})
	s.Blocklist.(fakeShield).block(t, "198.51.100.0/24")

	for question, want := range map[string]string{
		"198.51.100.9":   "198.51.100.9 is BLOCKED as part of 198.51.100.0/24 because",
		"friend.example": "as part of 198.51.100.0/24 because",
		"192.0.2.20":     "192.0.2.20 is BLOCKED because",
	} {
		answer := s.Diagnose(t.Context(), question)
		wantAnswer(t, question, &answer, control.ResultBlocked, want)
	}
}
