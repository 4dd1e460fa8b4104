package containers

import (
	"net/netip"
	"testing"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/logs/mtaconf"
)

// defaultOptions returns the options that an empty config file gives.
func defaultOptions() Options {
	cfg := config.Default()
	return Options{Ports: cfg.Ports, Interfaces: cfg.Interfaces, DiscoversLogs: true}
}

// Containers start and stop in the order of the steps. The Postfix settings in use must always be those of the last
// container that served mail from outside, and never those of an application's relay.
func TestSettingsFollowOnlyTheMailServer(t *testing.T) {
	postfix := func(addr string, forwarded map[uint16]uint16) *Container {
		return &Container{
			Addr:      netip.MustParseAddr(addr),
			Ports:     []uint16{25},
			Forwarded: forwarded,
			Postfix:   &mtaconf.Snapshot{},
		}
	}

	server := postfix("172.18.0.2", map[uint16]uint16{25: 25})
	recreated := postfix("172.18.0.2", nil)
	relay := postfix("172.19.0.2", nil)
	unreadable := &Container{Addr: server.Addr, Ports: server.Ports, ReadError: "timeout"}
	macvlan := postfix("192.0.2.30", nil)
	macvlan.Parents = []int{2}

	tracker := &Tracker{opts: defaultOptions(), localPostfix: true}
	for _, step := range []struct {
		name       string
		running    []*Container
		hostServes bool
		want       *mtaconf.Snapshot // nil for the settings of the host
	}{
		{"the host's Postfix runs", []*Container{relay}, true, nil},
		{"the host's Postfix restarts", []*Container{relay}, false, nil},
		{"a container takes over", []*Container{relay, server}, false, server.Postfix},
		{"it stops", []*Container{relay}, false, server.Postfix},
		{"its configuration is unreadable", []*Container{relay, unreadable}, false, server.Postfix},
		{"it is recreated", []*Container{relay, recreated}, false, recreated.Postfix},
		{"the host takes over again", nil, true, nil},
		{"a container on a macvlan network starts beside it", []*Container{macvlan}, true, nil},
		{"that container takes over", []*Container{relay, macvlan}, false, macvlan.Postfix},
	} {
		tracker.tracked = nil
		tracker.lastReport.HostServes = step.hostServes
		for _, c := range step.running {
			tracker.tracked = append(tracker.tracked, &trackedContainer{Container: c})
		}

		tracker.applySelectionLocked()
		if got := tracker.MTA().Container; got != step.want {
			t.Errorf("%s: the settings at %p are in use, want those at %p", step.name, got, step.want)
		}
	}
}

func TestPodmanNoteAsksForLogs(t *testing.T) {
	tracker := &Tracker{opts: defaultOptions(), lastReport: Report{PodmanForwards: true}}
	if notes := tracker.Notes(); len(notes) != 1 {
		t.Errorf("without `logs`: got notes %q, want one", notes)
	}

	tracker.opts.DiscoversLogs = false
	if notes := tracker.Notes(); len(notes) != 0 {
		t.Errorf("with `logs`: got notes %q, want none", notes)
	}
}
