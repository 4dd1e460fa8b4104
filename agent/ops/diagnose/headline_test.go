package diagnose

import (
	"context"
	"errors"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/logs/logsearch"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// maxHeadlineWords leaves room for a result, its reason and two doubts. A time counts as three words.
const maxHeadlineWords = 60

// checkHeadline checks that the headline of an answer has one or two short sentences, and suggests no unblock.
func checkHeadline(t *testing.T, question string, a *control.Answer) {
	t.Helper()
	words := len(strings.Fields(a.Headline))
	if words == 0 || words > maxHeadlineWords || strings.Count(a.Headline, ". ") > 1 {
		t.Errorf("the headline for %.60q has %d words: %q", question, words, a.Headline)
	}
	if strings.Contains(a.Headline, "mxshieldctl unblock") {
		t.Errorf("the headline for %.60q has a command: %q", question, a.Headline)
	}
}

// headlineQuestions returns questions of every kind.
func headlineQuestions() []string {
	longReply := "550 5.7.1 " + strings.Repeat("This is a long reply. ", 20)
	return []string{
		"192.0.2.20", "198.51.100.7", "192.0.2.0/24", "203.0.113.5", "198.18.1",
		"partner.example", "kim@partner.example", "friend.example", "kim@friend.example", "macro.example",
		"parked.example", "silent.example", "typo.example", "ours.example",
		"anna", "anna@ours.example", "bob", "bob@ours.example", "emil", "emil.doe", "nobody", "hello, world",
		ownBounce + longReply,
		"<kim@far.example>: host mx.far.example[198.51.100.99] said: " + longReply,
		longReply + " <joe@ours.example>",
	}
}

// pastedSamples returns the texts in testdata.
func pastedSamples(t *testing.T) (questions []string) {
	files, _ := filepath.Glob("testdata/texts/*.txt")
	for _, f := range files {
		b, err := os.ReadFile(f)
		if err != nil {
			t.Fatal(err)
		}
		_, text, _ := strings.Cut(string(b), "---\n")
		questions = append(questions, text)
	}
	return questions
}

// headlineLogs returns results of a log search with every kind of finding.
func headlineLogs() []logsearch.Result {
	accepted := logsearch.Match{Time: now.Add(-time.Hour), Source: netip.MustParseAddr("198.51.100.7")}
	accepted.Kind = maillog.Delivered
	vary := func(change func(*logsearch.Match)) *logsearch.Match {
		m := accepted
		m.Kind = maillog.Other
		change(&m)
		return &m
	}
	listed := vary(func(m *logsearch.Match) { m.Kind = maillog.DNSBLReject })

	return []logsearch.Result{
		{},
		usedBy("192.0.2.20"),
		logsWith(&accepted, nil),
		logsWith(vary(func(m *logsearch.Match) { m.Kind, m.IsQueued = maillog.Delivered, true }), nil),
		logsWith(nil, listed),
		logsWith(nil, vary(func(m *logsearch.Match) { m.Kind = maillog.Greylisted })),
		logsWith(nil, vary(func(m *logsearch.Match) { m.Line = "550 5.7.1 " + strings.Repeat("A long reply. ", 20) })),
		logsWith(nil, vary(func(m *logsearch.Match) { m.Kind = maillog.RelayDenied })),
		logsWith(nil, vary(func(m *logsearch.Match) { m.Failure = maillog.Discarded })),
		logsWith(nil, vary(func(m *logsearch.Match) { m.Failure, m.IsPartial = maillog.Undeliverable, true })),
		logsWith(nil, vary(func(m *logsearch.Match) { m.Failure, m.IsRestQueued = maillog.Undeliverable, true })),
		{Others: logsearch.Latest{Rejected: listed}},
		{Latest: logsearch.Latest{Unauthorized: listed}},
	}
}

// headlineConditions are the circumstances that add to an answer.
var headlineConditions = map[string]func(*Service){
	"dry run": func(s *Service) { s.PassReason = control.PassReason(false, true) },
	"silent peer": func(s *Service) {
		s.Peers = respondingPeer(func([]byte) ([]byte, error) { return nil, errors.New("connection refused") })
		s.AskCluster = func(context.Context, []control.AskSender) []control.NodeReport {
			return []control.NodeReport{{Node: "mx2", Error: "it is down"}}
		}
	},
	"DNSBL": func(s *Service) {
		s.DNSBLRejections = func(_ context.Context, clients []netip.Prefix) *control.DNSBLReport {
			rejection := control.DNSBLRejection{Client: clients[0], Node: "mx1", List: "bl.example", Time: now}
			return &control.DNSBLReport{Rejections: []control.DNSBLRejection{rejection}}
		}
	},
	"flood": func(s *Service) {
		s.DelayReason = func(netip.Addr) string { return "may be delayed: " + strings.Repeat("for a reason, ", 12) }
	},
	"block on peer": func(s *Service) {
		s.AskCluster = func(_ context.Context, senders []control.AskSender) []control.NodeReport {
			b := control.NodeBlock{Prefix: senders[0].Prefix, Until: now, Reason: control.Offence(block.DNSBL, "")}
			return []control.NodeReport{{Node: "mx2", Blocks: []control.NodeBlock{b}}}
		}
	},
	"incident": func(s *Service) {
		for _, login := range []string{"anna@ours.example", "bob@ours.example"} {
			s.Logins.OpenCase(control.AccountCase{Login: login, Kind: control.CaseHacked, Since: now})
			s.Logins.OpenCase(control.AccountCase{Login: login, Kind: control.CaseComplaint, Since: now})
		}
	},
}

// newHeadlineService returns a Service on which anna logs in from a blocked address, bob from another, and emil has
// only failed.
func newHeadlineService(t *testing.T, logs logsearch.Result, conditions ...string) *Service {
	s := serviceWithFailures(t, "192.0.2.20", "emil", "bob@ours.example")
	s.HashLogin = s.Logins.HashKey
	s.SearchLogs = searchEach(func(logsearch.Query) logsearch.Result { return logs })
	for login, client := range map[string]string{"anna@ours.example": "192.0.2.20", "bob@ours.example": "198.18.0.1"} {
		event := maillog.Event{Kind: maillog.AuthSuccess, Login: []byte(login), Source: netip.MustParseAddr(client)}
		s.Logins.Observe(&event, now.Add(-72*time.Hour))
	}

	for _, name := range conditions {
		headlineConditions[name](s)
	}
	return s
}

func TestHeadlineIsShortForEveryKindOfAnswer(t *testing.T) {
	results := map[control.AskResult]bool{}
	for _, conditions := range [][]string{
		nil, {"dry run"}, {"flood", "DNSBL"}, {"block on peer"}, {"silent peer", "DNSBL", "incident", "dry run"},
	} {
		for i, logs := range headlineLogs() {
			questions := headlineQuestions()
			if i == 0 { // the samples take too long to be tried with every log
				questions = append(questions, pastedSamples(t)...)
			}

			s := newHeadlineService(t, logs, conditions...)
			for _, question := range questions {
				answer := s.Diagnose(t.Context(), question)
				checkHeadline(t, question, &answer)
				results[answer.Result] = true
			}
			if t.Failed() {
				t.Fatalf("the conditions are %q, and the logs have %+v", conditions, logs.Latest)
			}
		}
	}
	if len(results) != 6 {
		t.Errorf("the results are %v, want all six", results)
	}
}

func TestHeadlineKeepsDoubtThatChangesAnswer(t *testing.T) {
	for _, tt := range []struct{ condition, question, want string }{
		{"dry run", "partner.example", "would be BLOCKED"},
		{"dry run", "anna", "this is a dry run"},
		{"dry run", "emil", "have failed from a BLOCKED address"},
		{"silent peer", "friend.example", "However, mx2 could not be checked."},
		{"silent peer", "bob", "on mx2 could not be checked"},
		{"DNSBL", "198.51.100.7", "However, the mail server on mx1 recently rejected it as listed on bl.example."},
		{"flood", "friend.example", "may be delayed"},
		{"block on peer", "friend.example", "BLOCKED on mx2"},
		{"incident", "anna@ours.example", "compromised. It is not locked, as far as mxshield knows, and has a BLOCKED"},
	} {
		answer := newHeadlineService(t, logsearch.Result{}, tt.condition).Diagnose(t.Context(), tt.question)
		if !strings.Contains(answer.Headline, tt.want) {
			t.Errorf("%s: the headline for %s is %q, want it to contain %q",
				tt.condition, tt.question, answer.Headline, tt.want)
		}
	}
}
