package notify

import (
	"context"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/store/storetest"
	"github.com/mxshield/mxshield/gossip"
)

// Nodes notify in name order, and a suspended node cannot suppress the alert about itself.
func TestPeerStateIgnoresSuspendedAndFailedNodes(t *testing.T) {
	// Told holds the hashes of the alerts that a node has reported.
	members := []gossip.Member{
		{Name: "mx1", State: gossip.Alive, Told: []uint32{1}},
		{Name: "mx2", State: gossip.Alive},
		{Name: "mx3", State: gossip.Failed, Told: []uint32{2}},
		{Name: "mx4", State: gossip.Alive, Told: []uint32{3}},
		{Name: "mx5", State: gossip.Alive, Self: true, Told: []uint32{4}},
		{Name: "mx6", State: gossip.Alive, Told: []uint32{5}},
	}

	suspended := []string{"mx4"}
	got := peerStateFrom(members, suspended)

	// Only the alerts of mx1 and mx6 count.
	want := PeerState{Notified: map[uint32]bool{1: true, 5: true}, Delay: time.Minute}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("peerStateFrom mismatch (-want +got):\n%s", diff)
	}
}

// After a restart of the whole cluster, a node must learn which peers can notify before it reports an alert.
func TestFirstPollOnlyAnnouncesTheNode(t *testing.T) {
	announcements := 0
	c := NewCollector(CollectorOptions{
		Destinations: Destinations{Notify: config.Notify{Command: "/bin/true"}},
		State:        storetest.Open(t, t.TempDir()),
		Table:        block.New(block.Options{Origin: "mx1"}),
		Log:          slog.New(slog.DiscardHandler),
		Cluster: func() *gossip.Cluster {
			announcements++
			return nil
		},
	})

	synctest.Test(t, func(t *testing.T) {
		status := func() (control.Status, map[string]string) {
			t.Fatal("the first poll collects alerts, want only an announcement")
			return control.Status{}, nil
		}
		ctx, cancel := context.WithTimeout(t.Context(), 2*pollInterval-time.Second)
		defer cancel()
		c.pollLoop(ctx, Sources{Status: status})
	})

	if announcements != 1 {
		t.Errorf("the node made %d announcements, want 1", announcements)
	}
}

// Other providers reject mail from this host that uses their domain as the sender.
func TestSenderAddressPrefersOwnDomain(t *testing.T) {
	for _, tt := range []struct{ from, own, host, to, want string }{
		{host: "mx1.ours.example", to: "admin@ours.example", want: "admin@ours.example"},
		{own: "ours.example", host: "mx1", to: "admin@ours.example", want: "admin@ours.example"},
		{own: "ours.example", host: "mx1", to: "me@provider.example", want: "postmaster@ours.example"},
		{host: "mx1.ours.example", to: "me@provider.example", want: "postmaster@mx1.ours.example"},
		{host: "mx1", to: "me@provider.example", want: "me@provider.example"},
		{from: "x@ours.example", host: "mx1", to: "me@provider.example", want: "x@ours.example"},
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
