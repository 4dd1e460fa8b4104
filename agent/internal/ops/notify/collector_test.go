package notify

import (
	"log/slog"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/store/storetest"
	"github.com/mxshield/mxshield/gossip"
)

// Nodes notify in name order, and a suspended node cannot suppress the alert about itself.
func TestPeerStateIgnoresSuspendedAndFailedNodes(t *testing.T) {
	members := []gossip.Member{
		{Name: "mx1", State: gossip.Alive, Told: []uint32{1}},
		{Name: "mx2", State: gossip.Alive},
		{Name: "mx3", State: gossip.Failed, Told: []uint32{2}},
		{Name: "mx4", State: gossip.Alive, Told: []uint32{3}},
		{Name: "mx5", State: gossip.Alive, Self: true, Told: []uint32{4}},
		{Name: "mx6", State: gossip.Alive, Told: []uint32{5}},
	}

	got := peerStateFrom(members, []string{"mx4"})

	want := PeerState{Notified: map[uint32]bool{1: true, 5: true}, Delay: time.Minute}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("peerStateFrom mismatch (-want +got):\n%s", diff)
	}
}

// Other providers reject mail from this host that uses their domain as the sender.
func TestSenderAddressPrefersOwnDomain(t *testing.T) {
	for _, tt := range []struct{ from, own, host, to, want string }{
		{"", "", "mx1.ours.example", "admin@ours.example", "admin@ours.example"},
		{"", "ours.example", "mx1", "admin@ours.example", "admin@ours.example"},
		{"", "ours.example", "mx1", "me@provider.example", "postmaster@ours.example"},
		{"", "", "mx1.ours.example", "me@provider.example", "postmaster@mx1.ours.example"},
		{"", "", "mx1", "me@provider.example", "me@provider.example"},
		{"x@ours.example", "", "mx1", "me@provider.example", "x@ours.example"},
	} {
		cfg := Destinations{Notify: config.Notify{From: tt.from}}
		if tt.own != "" {
			cfg.OwnDomains = []string{tt.own}
		}
		if got := senderAddress(cfg, tt.host, tt.to); got != tt.want {
			t.Errorf("senderAddress(%+v, %q, %q) = %q, want %q", cfg, tt.host, tt.to, got, tt.want)
		}
	}
}

func TestSenderAddressFollowsOwnDomains(t *testing.T) {
	sink, server := serveMail(t)
	c := NewCollector(CollectorOptions{
		Destinations: Destinations{
			Notify:     config.Notify{SMTP: server, Mail: []string{"me@provider.example"}},
			OwnDomains: []string{"old.example"},
		},
		State: storetest.Open(t, t.TempDir()),
		Table: block.New(block.Options{Origin: "mx1"}),
		Log:   slog.New(slog.DiscardHandler),
	})

	c.Notifier.SendTest(t.Context(), time.Now())
	c.SetOwnDomains([]string{"new.example"})
	c.Notifier.SendTest(t.Context(), time.Now())

	var got []string
	for _, m := range sink.mails {
		got = append(got, m.from)
	}
	want := []string{"postmaster@old.example", "postmaster@new.example"}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("sender addresses mismatch (-want +got):\n%s", diff)
	}
}
