package commands

import (
	"bytes"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
)

// typicalStatus returns the status of a host with one interface, two logs, two DNSBLs and a cluster.
func typicalStatus() *control.Status {
	now := time.Date(2026, 11, 22, 12, 0, 0, 0, time.UTC)
	s := &control.Status{
		Version:    "0.3.0",
		Node:       "mx1",
		PID:        7,
		Started:    now.Add(-50 * time.Hour),
		Now:        now,
		Interfaces: []control.Interface{{Name: "eth0", Mode: "tcx"}},
		Ports: control.Ports{
			MX:         []uint16{25},
			Submission: []uint16{465, 587},
			Mailbox:    []uint16{110, 143, 993, 995},
		},
		Blocks:  block.Counts{Blocks: 1234, Manual: 2, Allows: 1, Clears: 1},
		Packets: map[string]uint64{"drop_exact": 90000, "pass_not_ip": 12, "pass_out_of_scope": 3},
		Ended:   3,
		Inputs: []control.Input{
			{ID: "file:/var/log/mail.log", State: "following", Lines: 123456, LastLine: now.Add(-3 * time.Second)},
			{ID: "file:/var/log/dovecot.log", State: "following", Lines: 1, LastLine: now.Add(-time.Minute)},
		},
		State: control.State{Path: "/var/lib/mxshield/state.db"},
		DNS: &control.DNS{
			Resolvers: []control.DNSServer{{Server: "127.0.0.1:53", Millis: 3}},
			Lists: []control.DNSList{
				{Zone: "zen.spamhaus.org", Refuses: true, Blocks: true},
				{Zone: "bl.example.net", Refuses: true, IPv4: "new"},
			},
		},
		Limits:  &control.Limits{SYNPerSource: 5, SourceBurst: 25},
		Flood:   &control.Flood{Known: 2},
		Told:    &control.ResponderStatus{},
		Cluster: &control.ClusterStatus{Addr: "192.0.2.1:7946", Peers: 1, Alive: 1},
		Notify: []control.NotifyChannel{
			{Way: "account_hook", To: "/usr/local/bin/lock-account", Sent: 1},
			{Way: "command", To: "/usr/local/bin/page", Sent: 2},
		},
		Settings: &control.Settings{Threshold: 100, ForSeconds: 3 * 86400, MaxSeconds: 7 * 86400},
		Notes:    []string{"eth0: the driver has no native XDP"},
	}
	s.AttachNotes = s.Notes

	// Of 15 large providers, the DNS lookup has failed for all but one.
	s.Senders = []control.Sender{{Preset: true, Ranges: 1}}
	for range 14 {
		s.Senders = append(s.Senders, control.Sender{Preset: true, Ranges: 1, Error: "timeout"})
	}
	return s
}

// shortStatus and longStatus return what the status command prints without and with --long.
func shortStatus(s *control.Status) string { return statusText(s, false) }
func longStatus(s *control.Status) string  { return statusText(s, true) }

func statusText(s *control.Status, long bool) string {
	var out bytes.Buffer
	printStatus(newTerminal(&out, &out), s, long)
	return out.String()
}

func TestStatusFitsOnScreen(t *testing.T) {
	const want = `filter       on
node         mx1, agent 0.3.0, up 2d2h
interface    eth0 (tcx, not XDP; see status --long)
ports        SMTP 25; submission 465, 587; IMAP/POP3 110, 143, 993, 995
blocks       1234 active (2 manual); 1 recently unblocked
allowlist    1 manual, 15 large providers; the DNS lookup failed for 14 of them
packets      90000 dropped, 15 passed
connections  3 open connections of blocked clients closed
log          file:/var/log/mail.log, following, 123456 lines, last 3s ago
log          file:/var/log/dovecot.log, following, 1 line, last 1m ago
DNSBL        zen.spamhaus.org (from the MTA): blocks after 2 rejects
DNSBL        bl.example.net (from the MTA): being tested
cluster      1 of 1 peer reachable; in sync
hook         account_hook /usr/local/bin/lock-account, ran 1 time
notify       command /usr/local/bin/page, ran 2 times
`
	if diff := cmp.Diff(want, shortStatus(typicalStatus())); diff != "" {
		t.Errorf("status of a typical host mismatch (-want +got):\n%s", diff)
	}
}

func TestLongStatusShowsInternals(t *testing.T) {
	got := longStatus(typicalStatus())
	wantContains(t, "long status", got,
		"pid 7", "attach mode tcx", "no native XDP", "pass_not_ip", "state.db", "127.0.0.1:53, ok, 3 ms",
		"rate limit", "none; 2 known senders exempt", "on, 0 sent", "for 3d, repeat offenders for up to 7d")
}

func TestShortStatusShowsProblems(t *testing.T) {
	s := typicalStatus()
	s.DNS.Resolvers[0].Down = true
	s.DNS.Resolvers[0].Why = "timeout"
	s.Cluster.Alive = 0
	s.Inputs = append(s.Inputs,
		control.Input{ID: "file:/healthy.log", Of: "file:/*.log", State: "following"},
		control.Input{ID: "file:/broken.log", Of: "file:/*.log", State: "following", LastError: "permission denied"})
	s.Warnings = []string{"the disk is full"}

	got := shortStatus(s)

	wantContains(t, "status", got, "DOWN: timeout", "0 of 1 peer reachable\n", "/broken.log",
		"WARNING      the disk is full\nhint         see `mxshieldctl manual warnings`")
	wantLacks(t, "status", got, "/healthy.log")
}

func TestStatusShowsUnsharedBlocks(t *testing.T) {
	s := typicalStatus()
	s.Cluster.Unshared = true
	wantContains(t, "status", shortStatus(s), "set cluster.share_blocks to true")
}

func TestStatusExplainsMoreEntriesThanClients(t *testing.T) {
	s := typicalStatus()
	s.Blocks = block.Counts{Blocks: 2, Duplicates: 1, Manual: 2}
	wantContains(t, "status", shortStatus(s), "1 active, from 2 entries (2 manual)")
}
