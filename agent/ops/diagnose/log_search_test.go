package diagnose

import (
	"context"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/logs/logsearch"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// fakePeers maps the name of a peer to its response. The responses "old" and "hang" simulate failures. A query fails if
// it discloses "joe", the local part of the sender's address.
type fakePeers map[string]string

func (f fakePeers) PeerNames() []string { return slices.Sorted(maps.Keys(f)) }

func (f fakePeers) Query(ctx context.Context, peer string, request []byte) ([]byte, error) {
	switch {
	case strings.Contains(string(request), "joe"):
		return nil, errors.New("the local part was sent")
	case f[peer] == "down":
		return nil, errors.New("peer is not connected")
	case f[peer] == "hang":
		<-ctx.Done()
		return nil, ctx.Err()
	}
	return []byte(f[peer]), nil
}

// The local log has nothing, so the answer depends on the peers, which search only by domain. In the test service,
// 192.0.2.20 is blocked. The SPF record of friend.example authorizes only 198.51.100.7, and nospf.example has no DNS
// records.
func TestDiagnoseSearchesPeerLogs(t *testing.T) {
	const (
		blocked = `{"events": [{"source": "192.0.2.20", "time": "2026-12-23T08:00:00Z", "kind": "unknown_recipient"}],
			"whole": true}`
		accepted = `{"events": [{"source": "198.51.100.7", "time": "2026-12-23T08:00:00Z", "kind": "delivered",
			"accepted": true}], "whole": true}`
		rejected = `{"events": [{"source": "198.51.100.7", "time": "2026-12-23T08:00:00Z", "kind": "greylisted"},
			{"source": "192.0.2.99", "time": "2026-12-23T08:05:00Z", "kind": "spam_reject"}], "whole": true}`
	)

	for _, tt := range []struct {
		text   string
		peers  fakePeers
		result control.AskResult
		words  string
		note   string
	}{
		{
			text:   "joe@nospf.example",
			peers:  fakePeers{"mx2": blocked, "mx3": "{}"},
			result: control.ResultBlocked,
			words:  "192.0.2.20",
			note:   "could be asked only about the whole domain",
		},
		{
			text:   "joe@friend.example",
			peers:  fakePeers{"mx2": accepted},
			result: control.ResultUnclear,
			words:  "The logs on mx2 were not searched",
			note:   "only about the whole domain",
		},
		{
			text:   "friend.example",
			peers:  fakePeers{"mx2": accepted},
			result: control.ResultFree,
			words:  "on mx2 accepted its most recent message",
		},
		{
			text:   "198.51.100.7",
			peers:  fakePeers{"mx2": `{"error": "peer cannot parse the request"}`},
			result: control.ResultUnclear,
			words:  "The logs on mx2 were not searched",
			note:   "peer cannot parse the request",
		},
		// A forger's later event must not hide the greylisting.
		{
			text:   "friend.example",
			peers:  fakePeers{"mx2": rejected},
			result: control.ResultRefused,
			words:  "greylisting",
			note:   "may be forged",
		},
		{
			text:   "friend.example",
			peers:  fakePeers{"mx2": blocked},
			result: control.ResultRefused,
			words:  "is not blocked",
			note:   "may be forged",
		},
		{
			text:   "friend.example",
			peers:  fakePeers{"mx2": "down", "mx3": "down"},
			result: control.ResultUnclear,
			words:  "The logs on mx2, mx3 were not searched",
			note:   "not connected",
		},
		{
			text:   "nospf.example",
			peers:  fakePeers{"mx2": "hang"},
			result: control.ResultUnclear,
			words:  "The logs on mx2 were not searched",
			note:   "request timed out",
		},
		{
			text:   "nospf.example",
			peers:  fakePeers{"mx2": `{"events": 1}`},
			result: control.ResultUnclear,
			words:  "The logs on mx2 were not searched",
			note:   "malformed",
		},
		{
			text:   "nospf.example",
			peers:  fakePeers{"mx2": `{"events": [{"source": ""}]}`},
			result: control.ResultUnclear,
			words:  "No sending servers were found",
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			service := newTestService(t, logsearch.Result{Complete: true})
			start := time.Now()
			service.Peers = tt.peers

			got := service.Diagnose(t.Context(), tt.text)

			wantAnswer(t, tt.text, &got, tt.result, tt.words)
			notes := strings.Join(got.Notes, "\n")
			if tt.note == "" && notes != "" {
				t.Errorf("%s with %v: notes = %q, want none", tt.text, tt.peers, notes)
			}
			if !strings.Contains(notes, tt.note) {
				t.Errorf("%s with %v: notes = %q, want them to contain %q", tt.text, tt.peers, notes, tt.note)
			}
			if waited := time.Since(start); waited > 10*time.Second {
				t.Errorf("%s with %v: waited %s of simulated time, want at most 10s", tt.text, tt.peers, waited)
			}
		})
	}
}

func TestDiagnoseReportsLaterRejectionOnPeer(t *testing.T) {
	accepted := &logsearch.Match{Time: now.AddDate(0, 0, -7), Kind: maillog.Delivered}
	service := newTestService(t, logsWith(accepted, nil))
	service.Peers = fakePeers{
		"mx2": `{"events": [{"source": "198.51.100.7", "time": "2026-12-22T08:00:00Z", "kind": "greylisted"}],
			"by_mailbox": true}`,
	}

	got := service.Diagnose(t.Context(), "joe@friend.example")

	wantAnswer(t, "joe@friend.example", &got, control.ResultRefused, "on mx2 deferred its most recent message")
}

func TestRejectionOutsideSPFRecordMayBeForged(t *testing.T) {
	const (
		sender   = "joe@friend.example"
		exim     = "2026-12-23 10:16:00 H=(pc) [198.18.0.1] "
		accepted = " 1tPabc-000123-4X <= joe@friend.example H=out.friend.example [198.51.100.7] P=esmtps S=1200"
		rejected = exim + "F=<joe@friend.example> rejected RCPT <ann@ours.example>: SPF check failed"
	)
	withPeer := serviceWithLog(t)
	withPeer.Peers = fakePeers{
		"mx2": `{"events": [{"source": "198.18.0.1", "time": "2026-12-23T08:00:00Z", "kind": "other"}]}`,
	}

	for name, service := range map[string]*Service{
		"Exim at RCPT": serviceWithLog(t, rejected),
		"Exim at MAIL": serviceWithLog(t, exim+"rejected MAIL <joe@friend.example>: SPF check failed"),
		"Postfix": serviceWithLog(t, postfixReject+"550 5.7.23 <ann@ours.example>: Recipient address rejected: "+
			"SPF fail; from=<joe@friend.example> to=<ann@ours.example> proto=ESMTP helo=<pc>"),
		"Sendmail": serviceWithLog(t, "Dec 23 10:16:00 mx1 sm-mta[7]: 622A1abC012345: ruleset=check_mail, "+
			"arg1=<joe@friend.example>, relay=[198.18.0.1], reject=550 5.7.1 <joe@friend.example>... Access denied"),
	} {
		service.DelayReason = func(a netip.Addr) string {
			return map[string]string{"198.18.0.1": "may be delayed"}[a.String()]
		}
		got := service.Diagnose(t.Context(), sender)
		wantAnswer(t, name, &got, control.ResultRefused, "may be forged")
		if strings.Contains(got.Words, "allow") || len(got.Notes) > 0 {
			t.Errorf("%s: got %q and the notes %q, want no allowlisting and no note", name, got.Words, got.Notes)
		}
	}

	got := serviceWithLog(t, rejected, "2026-12-23 10:20:00"+accepted).Diagnose(t.Context(), sender)
	wantAnswer(t, sender, &got, control.ResultFree, "Your mail server accepted")

	got = serviceWithLog(t, "2026-12-23 10:10:00"+accepted, rejected).Diagnose(t.Context(), sender)
	wantAnswer(t, sender, &got, control.ResultUnclear, "accepted an earlier message from 198.51.100.7")

	got = withPeer.Diagnose(t.Context(), "friend.example")
	wantAnswer(t, "friend.example", &got, control.ResultRefused, "may be forged")

	// A peer with another cluster key searches by domain, so its rejection may concern any address.
	service := serviceWithLog(t, "2026-12-22 10:10:00"+accepted)
	service.Peers = withPeer.Peers
	got = service.Diagnose(t.Context(), sender)
	wantAnswer(t, sender, &got, control.ResultUnclear, "The logs on mx2 were not searched")
}
