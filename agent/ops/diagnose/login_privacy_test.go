package diagnose

import (
	"context"
	"fmt"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/accounts"
	"github.com/mxshield/mxshield/agent/detect/dnsallow"
	"github.com/mxshield/mxshield/agent/lib/resolve"
	"github.com/mxshield/mxshield/agent/logs/logsearch"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// An outgoingRecorder records all that a Service sends to its resolver and its peers.
type outgoingRecorder struct {
	resolver dnsallow.Resolver

	mu   sync.Mutex
	sent strings.Builder
}

func (r *outgoingRecorder) record(text string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	fmt.Fprintln(&r.sent, text)
}

func (r *outgoingRecorder) Lookup(ctx context.Context, name string, qtype uint16) (resolve.Answer, error) {
	r.record(name)
	return r.resolver.Lookup(ctx, name, qtype)
}

// diagnoseAndRecord diagnoses a question on a node with one peer, where john.li has logged in. It also returns what the
// node has sent.
func diagnoseAndRecord(t *testing.T, question string, logs logsearch.Result) (control.Answer, string) {
	s := newTestService(t, logs)
	s.Site.Domains = append(s.Site.Domains, "office.lan")
	s.Logins = accounts.New(30 * 24 * time.Hour)
	home := netip.MustParseAddr("198.18.1.7")
	login := maillog.Event{Kind: maillog.AuthSuccess, Login: []byte("john.li"), Source: home}
	s.Logins.Observe(&login, now)

	recorder := &outgoingRecorder{resolver: s.Resolver}
	s.Resolver = recorder
	s.Peers = respondingPeer(func(request []byte) ([]byte, error) {
		recorder.record(string(request))
		return []byte("{}"), nil
	})

	answer := s.Diagnose(t.Context(), question)
	return answer, recorder.sent.String()
}

func TestLoginNameReachesNeitherResolverNorPeers(t *testing.T) {
	for _, question := range []string{
		"john.doe", "John.Doe.", "john.m.doe", "<john.doe>", "john.müller", `CORP\john.doe`,
		"john.doe cannot log in",
		"imap-login: Disconnected (auth failed): user=<john.doe>, method=PLAIN, rip=198.18.1.7",
		"john.doe got this: 550 5.7.1 Access denied",
		"john.li", "John.Li cannot log in", // a known account, although li is a top-level domain
	} {
		_, sent := diagnoseAndRecord(t, question, logsearch.Result{})
		if strings.Contains(strings.ToLower(sent), "john") {
			t.Errorf("Diagnose(%q) has sent the name:\n%s", question, sent)
		}
	}
}

func TestDomainsAreStillResolved(t *testing.T) {
	for question, domain := range map[string]string{
		"partner.example":                     "partner.example",
		"mail from partner.example is absent": "partner.example",
		"relay.corp.internal":                 "relay.corp.internal",
		"relay.office.corp":                   "relay.office.corp",
		"relay.office.lan":                    "relay.office.lan", // in one of the site's domains
		"kim@corp.lan":                        "corp.lan",
		"mail from kim@corp.lan is absent":    "corp.lan",
	} {
		if _, sent := diagnoseAndRecord(t, question, logsearch.Result{}); !strings.Contains(sent, domain+".\n") {
			t.Errorf("Diagnose(%q) has sent %q, want a DNS query for %s", question, sent, domain)
		}
	}
}

func TestInternalDomainIsFoundInLocalLog(t *testing.T) {
	answer, _ := diagnoseAndRecord(t, "corp.lan", usedBy("192.0.2.20"))

	if len(answer.Senders) != 1 || !answer.Senders[0].Blocked {
		t.Errorf("the senders are %+v, want the blocked client from the log", answer.Senders)
	}
	if notes := strings.Join(answer.Notes, " "); !strings.Contains(notes, "look up an email address") {
		t.Errorf("the notes are %q, want them to say how to search the other nodes", notes)
	}
}
