package complaints

import (
	"context"
	"log/slog"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/health"
	"github.com/mxshield/mxshield/agent/logs/logsearch"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/store/storetest"
	"github.com/mxshield/mxshield/gossip"
)

// downPeer is a cluster whose only peer is down.
type downPeer struct {
	Cluster
	lastRequest string
}

func (*downPeer) IsMember() bool                   { return true }
func (*downPeer) Gossip() (*gossip.Cluster, error) { return nil, nil }
func (*downPeer) PeerNames() []string              { return []string{"mx2"} }

func (*downPeer) PeerRules() []block.Never {
	return []block.Never{{Prefix: netip.MustParsePrefix("10.0.0.2/32")}}
}

func (p *downPeer) Query(_ context.Context, _ string, request []byte) ([]byte, error) {
	p.lastRequest = string(request)
	return nil, gossip.ErrNotAlive
}

func TestQueueForPeerIsBoundedAndExpires(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := slog.New(slog.DiscardHandler)
		peer := new(downPeer)
		inbox := NewInbox(InboxOptions{
			Block:         config.DefaultBlock(),
			Table:         block.New(block.Options{Origin: "mx1"}),
			State:         storetest.Open(t, t.TempDir()),
			UserEstimator: new(UserEstimator),
			Counter:       NewCounter(),
			Warnings:      health.NewWarnings(log),
			Log:           log,
			Logs:          func() []stream.Input { return nil },
			Cluster:       peer,
		})
		submit := func(n int, user, text string) {
			for range n {
				request := control.Complaint{Reporter: user, Text: []byte(text), Later: true}
				if _, err := inbox.submit(t.Context(), "root", request); err != nil {
					t.Fatal(err)
				}
			}
			inbox.verifyNextBatch(t.Context())
		}
		check := func(wantWaiting int, wantReason string) {
			t.Helper()
			inbox.forwardOnce(t.Context())

			var s control.Status
			inbox.Status(&s, nil)
			if got := s.Complaints.Forwarded; got != wantWaiting {
				t.Errorf("%d complaints wait, want %d", got, wantWaiting)
			}
			if got := s.Complaints.Rejected[0].Reason; !strings.Contains(got, wantReason) {
				t.Errorf("reason = %q, want %q", got, wantReason)
			}
		}

		const spam = "Return-Path: <bounce-anna@shop.example>\n" +
			"Received: from x (x [45.9.20.7]) by mx2 with ESMTP id 4A9F0\nFrom: anna@example.org\n\n"
		report := strings.Replace(spam, "ESMTP", "ESMTPSA", 1)
		submit(1, "anna", spam)
		submit(maxWaiting, "", report)
		submit(1, "", report)
		submit(1, "ben", spam)
		check(maxWaiting+2, "could not ask mx2 (peer is not connected); the queue is full")
		if !strings.Contains(peer.lastRequest, "4A9F0") || strings.Contains(peer.lastRequest, "anna") {
			t.Errorf("request = %.500s, want the queue ID and no user's name", peer.lastRequest)
		}

		time.Sleep(day + time.Second)
		check(maxWaiting, "the queue is full")
		time.Sleep(reportLifetime - day)
		check(0, "expired")
	})
}

// The log search names a private host as the sender of its mail. If that host is a peer, only it knows the login.
func TestReportAboutMailFromPrivatePeerIsForwarded(t *testing.T) {
	inbox := &Inbox{opts: InboxOptions{Cluster: new(downPeer)}}
	proof := &logsearch.MessageEvidence{Found: true, Outbound: true, Login: "10.0.0.2"}

	pending := newPending(submission{})
	_, pending.rejection = inbox.handleFeedback(&pending.Complaint, proof)
	if !pending.needsPeers() {
		t.Errorf("rejection = %+v, want one that sends the report to the peers", pending.rejection)
	}
}

func TestReportsLeaveRoomForComplaints(t *testing.T) {
	inbox := &Inbox{unsaved: map[string]*submission{}}
	var err error
	for range maxPendingComplaints {
		err = inbox.enqueue(newPending(submission{IsReport: true}))
	}
	if err == nil {
		t.Error("the last report was queued, want an error")
	}

	if err := inbox.enqueue(newPending(submission{})); err != nil {
		t.Errorf("a user's complaint was rejected: %v", err)
	}
}
