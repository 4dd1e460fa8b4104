package logsearch

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/parse/maillog"
	"github.com/mxshield/mxshield/gossip"
)

// testPeer is a cluster with one peer. It records the last exchange.
type testPeer struct {
	Responder
	request, response string
	requestCount      int
}

func newTestPeer(t *testing.T, key string) *testPeer {
	return &testPeer{Responder: Responder{
		Inputs:    writeLogInput(t, sampleLogs["postfix"]),
		Hash:      hashWith(key),
		Recognize: func(m *Match) (maillog.Kind, string) { return m.Kind, "" },
	}}
}

func hashWith(key string) func(string) string {
	return func(mailbox string) string { return fmt.Sprintf("%x", sha256.Sum256([]byte(key+mailbox))) }
}

func (*testPeer) PeerNames() []string { return []string{"mx2"} }

func (p *testPeer) Query(ctx context.Context, _ string, request []byte) ([]byte, error) {
	response := p.Respond(ctx, request)
	if max(len(request), len(response)) > gossip.MaxQuery {
		return nil, errors.New("the message is too long")
	}
	p.requestCount++
	p.request, p.response = string(request), string(response)
	return response, nil
}

// peerFunc is a cluster with one peer, which responds as the function does.
type peerFunc func(ctx context.Context, request []byte) ([]byte, error)

func (peerFunc) PeerNames() []string { return []string{"mx2"} }

func (f peerFunc) Query(ctx context.Context, _ string, request []byte) ([]byte, error) {
	return f(ctx, request)
}

// In the sample log, the host partner delivers a message for partner.example, and a second host is rejected. A peer
// that asks about the domain must learn that, but no name or email address.
func TestPeerResponseContainsOnlyAddressesAndTimes(t *testing.T) {
	peer := newTestPeer(t, "key")
	found := SearchPeers(t.Context(), peer, Query{Domain: "partner.example"})[0][0]
	if found.Err != nil {
		t.Fatalf("response %s: %v", peer.response, found.Err)
	}

	if len(found.Sources) != 2 {
		t.Errorf("Sources = %+v, want the two hosts", found.Sources)
	}
	if found.Accepted == nil || found.Accepted.Source != partner {
		t.Errorf("Accepted = %+v, want a message from %s", found.Accepted, partner)
	}
	if found.Rejected == nil {
		t.Error("Rejected = nil, want a rejection")
	}
	if !found.Complete {
		t.Error("Complete = false, want true")
	}
	if text := strings.ToLower(peer.response); strings.Contains(text, "@") || strings.Contains(text, "example") {
		t.Errorf("got the response %s, want one without names", peer.response)
	}
}

func TestPeerTellsMailboxesApartByHash(t *testing.T) {
	for _, tt := range []struct {
		mailbox, peerKey      string
		isOwn, isOnlyByDomain bool
	}{
		{mailbox: "news@partner.example", peerKey: "key", isOwn: true},
		{mailbox: "nobody@partner.example", peerKey: "key"},
		// With another key, no hash would match, and the peer would deny the mail of every mailbox.
		{mailbox: "news@partner.example", peerKey: "next key", isOwn: true, isOnlyByDomain: true},
	} {
		peer := newTestPeer(t, tt.peerKey)
		query := Query{Mailbox: tt.mailbox, Domain: "partner.example", Hash: hashWith("key")}
		found := SearchPeers(t.Context(), peer, query)[0][0]

		if found.Err != nil || found.IsByDomain != tt.isOnlyByDomain {
			t.Errorf("%+v: Err = %v, IsByDomain = %t", tt, found.Err, found.IsByDomain)
		}
		if (found.Accepted != nil) != tt.isOwn || (found.Others.Accepted != nil) == tt.isOwn {
			t.Errorf("%+v: Accepted = %+v, Others.Accepted = %+v", tt, found.Accepted, found.Others.Accepted)
		}
		if localPart, _, _ := strings.Cut(tt.mailbox, "@"); strings.Contains(peer.request, localPart) {
			t.Errorf("the request %s discloses the mailbox", peer.request)
		}
	}
}

// A large provider sends from more hosts than a response can list.
func TestPeerReportsMailboxAmongManyHosts(t *testing.T) {
	var log strings.Builder
	for i := range 3 * maxSources {
		mailbox := "ann"
		if i == 2*maxSources {
			mailbox = "joe"
		}
		fmt.Fprintf(&log, "2026-12-23T08:%02d:%02dZ mx2 postfix/smtpd[7]: NOQUEUE: reject: RCPT from unknown[198.18.0.%d]: "+
			"550 5.1.1 <x@example.org>: Recipient address rejected: User unknown; from=<%s@large.example> "+
			"to=<x@example.org> proto=ESMTP helo=<h>\n", i/60, i%60, i, mailbox)
	}
	peer := newTestPeer(t, "key")
	peer.Inputs = writeLogInput(t, log.String())

	query := Query{Mailbox: "joe@large.example", Domain: "large.example", Hash: hashWith("key")}
	found := SearchPeers(t.Context(), peer, query)[0][0]

	if want := netip.MustParseAddr("198.18.0.100"); found.Err != nil || found.Rejected == nil || found.Rejected.Source != want {
		t.Errorf("got the rejection %+v and the error %v, want a rejection of %s", found.Rejected, found.Err, want)
	}
}

func TestPeerSearchesForClient(t *testing.T) {
	query := Query{Clients: []netip.Prefix{netip.PrefixFrom(partner, partner.BitLen())}}
	found := SearchPeers(t.Context(), newTestPeer(t, "key"), query)[0][0]
	if found.Err != nil || found.Accepted == nil || found.Accepted.Source != partner || len(found.Sources) != 1 {
		t.Errorf("got %+v, want only the mail of %s", found, partner)
	}
}

func TestPeerSearchRejectsInvalidRequests(t *testing.T) {
	peer := newTestPeer(t, "key")
	for _, request := range []string{
		``, `{}`, `{"domain": "a b"}`, `{"domain": "news@partner.example"}`, `{"mail_of": [""]}`,
		`{"mail_of": ["192.0.2.1/32", "192.0.2.2/32", "192.0.2.3/32", "192.0.2.4/32", "192.0.2.5/32"]}`,
	} {
		response := peer.Respond(t.Context(), []byte(request))
		respond := peerFunc(func(context.Context, []byte) ([]byte, error) { return response, nil })
		found := SearchPeers(t.Context(), respond, Query{})[0][0]
		if found.Err == nil || len(found.Sources) > 0 {
			t.Errorf("request %q: got %+v, want only an error", request, found)
		}
	}
}

// peerTicket returns queries about the sample log. The second one is invalid.
func peerTicket() []Query {
	return []Query{
		{Mailbox: "news@partner.example", Domain: "partner.example", Hash: hashWith("key")},
		{Domain: "not a domain"},
		{Mailbox: "orders@partner.example", Domain: "partner.example", Hash: hashWith("key"), OmitsOthers: true},
		{Mailbox: "x@other.example", Domain: "other.example", Hash: hashWith("key")},
		byNetwork("192.0.2.10/32"),
	}
}

// checkPeerResults fails the test unless each query has the result that the peer gives for it alone.
func checkPeerResults(t *testing.T, peer *testPeer, queries []Query, results [][]PeerResult) {
	t.Helper()
	for i, q := range queries {
		if want := SearchPeers(t.Context(), peer, q)[0]; !reflect.DeepEqual(results[i], want) {
			t.Errorf("query %d:\ngot  %+v\nwant %+v", i, results[i], want)
		}
	}
}

func TestPeerAnswersSeveralQueriesInOneResponse(t *testing.T) {
	peer := newTestPeer(t, "key")
	results := SearchPeers(t.Context(), peer, peerTicket()...)

	if peer.requestCount != 1 {
		t.Errorf("got %d requests, want 1", peer.requestCount)
	}
	for _, secret := range []string{"@", "news", "orders"} {
		if exchange := peer.request + peer.response; strings.Contains(exchange, secret) {
			t.Errorf("the exchange discloses %q: %s", secret, exchange)
		}
	}
	for i, result := range results {
		if err := result[0].Err; (err != nil) != (i == 1) {
			t.Errorf("query %d: Err = %v, want an error only for the invalid query", i, err)
		}
	}
	if found := results[2][0]; found.Others.Last() != nil {
		t.Errorf("with OmitsOthers, Others = %+v, want none", found.Others)
	}
	checkPeerResults(t, peer, peerTicket(), results)
}

func TestQueriesThatDoNotFitAreSentAgain(t *testing.T) {
	var log strings.Builder
	for i := range maxSources {
		client := fmt.Sprintf("2001:db8:1111:2222:3333:4444:5555:%x", 0x1000+i)
		log.WriteString(strings.ReplaceAll(postfixRemote+postfixSent+postfixRemoved+postfixDenied, "192.0.2.10", client))
	}
	manyServers := Query{Domain: "absent.example"}
	for range MaxServers {
		manyServers.Servers = append(manyServers.Servers, netip.MustParsePrefix("2001:db8:1111:2222:3333:4444:5555:1/128"))
	}

	for name, queries := range map[string][]Query{
		"long answers": slices.Repeat([]Query{{Domain: "firm.example"}}, 8),
		"long queries": slices.Repeat([]Query{manyServers}, 8),
		"many queries": slices.Repeat([]Query{{Domain: "absent.example"}}, maxPeerQueries+1),
	} {
		t.Run(name, func(t *testing.T) {
			peer := newTestPeer(t, "key")
			peer.Inputs = writeLogInput(t, stamp(log.String(), 1))
			results := SearchPeers(t.Context(), peer, queries...)

			if peer.requestCount != 2 {
				t.Errorf("got %d requests, want 2", peer.requestCount)
			}
			checkPeerResults(t, peer, queries, results)
		})
	}
}

// Release 0.14.0 ignores all but the first query of a request. It reads the first answer as the whole response.
func TestPeerThatAnswersOneQueryAtATime(t *testing.T) {
	peer := newTestPeer(t, "key")
	firstOnly := peerFunc(func(ctx context.Context, request []byte) ([]byte, error) {
		var first peerQuery
		if err := json.Unmarshal(request, &first); err != nil {
			return nil, err
		}
		request, _ = json.Marshal(first)
		return peer.Query(ctx, "mx2", request)
	})

	results := SearchPeers(t.Context(), firstOnly, peerTicket()...)
	checkPeerResults(t, peer, peerTicket(), results)

	response := string(peer.Respond(t.Context(), []byte(`{"domain": "partner.example"}`)))
	if !strings.HasPrefix(response, `{"events":[{"source":`) || strings.Contains(response, "more_answers") {
		t.Errorf("got the response %s, want the events at its top level", response)
	}
}

func TestUnansweredQueriesHaveError(t *testing.T) {
	for _, tt := range []struct {
		name     string
		delay    time.Duration
		response string
		answered int
		err      string
	}{
		{"slow peer", peerSearchTimeout, `{"whole": true}`, 2, "timed out"},
		{"silent peer", time.Hour, `{"whole": true}`, 0, "timed out"},
		{"too many answers", 0, `{"more_answers": [{}, {}]}`, 3, "malformed"},
		{"empty response", 0, ``, 0, "malformed"},
	} {
		synctest.Test(t, func(t *testing.T) {
			peer := peerFunc(func(ctx context.Context, _ []byte) ([]byte, error) {
				select {
				case <-time.After(tt.delay):
					return []byte(tt.response), nil
				case <-ctx.Done():
					return nil, ctx.Err()
				}
			})

			start := time.Now()
			for i, results := range SearchPeers(t.Context(), peer, peerTicket()...) {
				want := "<nil>"
				if i >= tt.answered {
					want = tt.err
				}
				if got := results[0]; got.Node != "mx2" || !strings.Contains(fmt.Sprint(got.Err), want) {
					t.Errorf("%s, query %d: got %+v, want the error %q from mx2", tt.name, i, got, want)
				}
			}
			if elapsed := time.Since(start); elapsed > peerTotalTimeout {
				t.Errorf("%s: the search took %s, want at most %s", tt.name, elapsed, peerTotalTimeout)
			}
		})
	}
}
