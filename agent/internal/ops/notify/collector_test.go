package notify

import (
	"maps"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/gossip"
)

// TestOthers: members speak in the order of their names, and none can hide its own suspension.
func TestOthers(t *testing.T) {
	o := othersIn([]gossip.Member{
		{Name: "mx1", State: gossip.Alive, Told: []uint32{1}}, {Name: "mx2", State: gossip.Alive}, {Name: "mx3", State: gossip.Failed, Told: []uint32{2}},
		{Name: "mx4", State: gossip.Alive, Told: []uint32{3}}, {Name: "mx5", State: gossip.Alive, Self: true, Told: []uint32{4}}, {Name: "mx6", State: gossip.Alive, Told: []uint32{5}},
	}, []string{"mx4"})
	if o.Wait != time.Minute || !maps.Equal(o.Told, map[uint32]bool{1: true, 5: true}) {
		t.Errorf("%+v", o)
	}
}

// TestLetterSender: a provider refuses mail in its own name from us.
func TestLetterSender(t *testing.T) {
	for _, tt := range []struct{ from, own, host, to, want string }{
		{"", "", "mx1.ours.example", "admin@ours.example", "admin@ours.example"},
		{"", "ours.example", "mx1", "admin@ours.example", "admin@ours.example"},
		{"", "ours.example", "mx1", "me@provider.example", "postmaster@ours.example"},
		{"", "", "mx1.ours.example", "me@provider.example", "postmaster@mx1.ours.example"},
		{"", "", "mx1", "me@provider.example", "me@provider.example"},
		{"x@ours.example", "", "mx1", "me@provider.example", "x@ours.example"},
	} {
		cfg := &config.Config{Notify: config.Notify{From: tt.from}}
		if tt.own != "" {
			cfg.OwnDomains = []string{tt.own}
		}
		if got := letterSender(cfg, tt.host, tt.to); got != tt.want {
			t.Errorf("%+v: %s", tt, got)
		}
	}
}
