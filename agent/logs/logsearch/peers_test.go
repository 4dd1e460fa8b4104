package logsearch

import (
	"context"
	"crypto/sha256"
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// testPeer is a cluster with one peer. It records the last exchange.
type testPeer struct {
	Responder
	request, response string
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
	p.request, p.response = string(request), string(response)
	return response, nil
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
		found := parseResponse(peer.Respond(t.Context(), []byte(request)), "mx2", &Query{})
		if found.Err == nil || len(found.Sources) > 0 {
			t.Errorf("request %q: got %+v, want only an error", request, found)
		}
	}
}
