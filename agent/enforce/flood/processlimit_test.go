package flood

import (
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/enforce/sessions"
	"github.com/mxshield/mxshield/agent/logs/mtaconf"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// A server that rejects excess clients counts as flooded shortly before it is full, but not while it has spare capacity
// or while most clients are known senders.
func TestServerWithoutAcceptQueueIsFloodedWhenNearlyFull(t *testing.T) {
	for _, tt := range []struct {
		served, unknown int
		rejects, want   bool
	}{
		{served: 20, unknown: 18, rejects: true, want: true},
		{served: 18, unknown: 18, rejects: true, want: true}, // 90% of the 20 processes
		{served: 17, unknown: 17, rejects: true, want: false},
		{served: 20, unknown: 8, rejects: true, want: false},
		{served: 20, unknown: 18, rejects: false, want: false},
	} {
		ctl := &controller{
			processLimit: mtaconf.ProcessLimit{Limit: 20, RejectsExcess: tt.rejects},
			detector:     Detector{ProcessLimit: 20},
		}
		sample := Sample{Accepted: tt.served, UnknownClientSessions: tt.unknown}
		sample.Full = ctl.isFull(sample)

		now := time.Now()
		for i := range 5 {
			ctl.detector.Observe(now.Add(time.Duration(i)*FloodInterval), sample)
		}

		if got := ctl.detector.Active(); got != tt.want {
			t.Errorf("with %d sessions, %d of them unknown, and RejectsExcess = %t: Active = %t, want %t",
				tt.served, tt.unknown, tt.rejects, got, tt.want)
		}
	}
}

// Sessions are not listed if too few connections were opened since the last sample to fill the mail server.
func TestMayBeFullRequiresEnoughNewConnections(t *testing.T) {
	opened, err := new(sessions.Set).PassiveOpens()
	if err != nil {
		t.Fatal(err)
	}

	const plenty = 1 << 40 // exceeds what other processes can open during the test
	empty := sessionSnapshot{sessions: 0, passiveOpens: opened}
	full := sessionSnapshot{sessions: plenty, passiveOpens: opened}

	for _, tt := range []struct {
		processLimit mtaconf.ProcessLimit
		seen         sessionSnapshot
		want         bool
	}{
		{mtaconf.ProcessLimit{Limit: plenty, RejectsExcess: true}, empty, false},
		{mtaconf.ProcessLimit{Limit: plenty, RejectsExcess: true}, full, true},
		{mtaconf.ProcessLimit{Limit: plenty}, full, false},
	} {
		ctl := &controller{opts: &Options{}, processLimit: tt.processLimit, lastSnapshot: tt.seen}
		if got := ctl.mayBeFull(); got != tt.want {
			t.Errorf("with the limit %+v after %+v: mayBeFull = %t, want %t", tt.processLimit, tt.seen, got, tt.want)
		}
	}
}

// Exim's 20 processes serve the SMTP ports, but not the IMAP port that the config lists beside them.
func TestMailboxSessionsDoNotCountAgainstSharedLimit(t *testing.T) {
	testenv.Require(t, testenv.Kernel)
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	runtime.LockOSThread() // never unlocked, so the thread and its namespace end with the goroutine
	check(unix.Unshare(unix.CLONE_NEWNET))
	check(netlink.LinkSetUp(&netlink.Device{LinkAttrs: netlink.LinkAttrs{Name: "lo"}}))

	for port, clients := range map[int]int{25: 2, 587: 3, 993: 30} {
		address := fmt.Sprintf("127.0.0.1:%d", port)
		listener, err := net.Listen("tcp4", address)
		check(err)
		defer listener.Close()
		for range clients {
			conn, err := net.Dial("tcp4", address)
			check(err)
			defer conn.Close()
		}
	}

	ports := config.Ports{MX: []uint16{25}, Submission: []uint16{587, 993}}
	for _, tt := range []struct {
		ports           []uint16
		sessions, limit int
	}{
		{ports.MX, 2, 17},
		{ports.Submission, 3, 18},
	} {
		ctl := &controller{
			opts:         &Options{Ports: ports},
			group:        portGroup{ports: tt.ports},
			processLimit: mtaconf.ProcessLimit{Limit: 20, RejectsExcess: true, SharedByAllPorts: true},
		}
		list, err := ctl.listSessionsAndAdjustLimit()
		check(err)

		if len(list) != tt.sessions || ctl.detector.ProcessLimit != tt.limit {
			t.Errorf("the ports %v have %d sessions and a limit of %d, want %d and %d",
				tt.ports, len(list), ctl.detector.ProcessLimit, tt.sessions, tt.limit)
		}
	}
}

// A fake postconf reports a limit of 40, then fails, and then reports 70.
func TestFailedRereadKeepsProcessLimit(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("PATH", dir)
	ctl := &controller{opts: &Options{Log: slog.New(slog.DiscardHandler)}, group: portGroup{ports: []uint16{25}}}

	for _, tt := range []struct {
		limitQuery string // shell command that answers the query for the limit
		want       int
	}{
		{"echo 40", 40},
		{"exit 1", 40},
		{"echo 70", 70},
	} {
		script := "#!/bin/sh\ncase $1 in -M) echo smtp inet n - y - - smtpd;; *) " + tt.limitQuery + ";; esac\n"
		if err := os.WriteFile(filepath.Join(dir, "postconf"), []byte(script), 0o755); err != nil {
			t.Fatal(err)
		}

		ctl.loadProcessLimit(t.Context())
		ctl.applyProcessLimit()
		if ctl.detector.ProcessLimit != tt.want {
			t.Errorf("after %q: the limit is %d, want %d", tt.limitQuery, ctl.detector.ProcessLimit, tt.want)
		}
	}
}

func TestServerWithUnknownLimitIsFullOnceClientsWaitLong(t *testing.T) {
	for _, tt := range []struct {
		accepted  int
		queueTime time.Duration
		want      bool
	}{
		{40, 6 * time.Second, true},
		{40, time.Second, false}, // it may be starting processes
		{0, time.Minute, false},  // it is stopped
	} {
		sample := Sample{Accepted: tt.accepted}
		sample.add(&session{Session: sessions.Session{QueueTime: tt.queueTime}})
		sample.add(&session{})

		if got := new(controller).isFull(sample); got != tt.want {
			t.Errorf("with %d sessions and a client queued for %v: isFull = %v, want %v",
				tt.accepted, tt.queueTime, got, tt.want)
		}
	}
}
