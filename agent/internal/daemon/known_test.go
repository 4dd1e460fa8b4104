package daemon

import (
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/logs/tail"
)

// whyKnownOnDisk says why a source is known to an agent that starts from a copy of a state file.
func whyKnownOnDisk(t *testing.T, state, source string) string {
	t.Helper()
	b, err := os.ReadFile(state)
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "state.db"), b, 0o600); err != nil {
		t.Fatal(err)
	}
	return openTrapped(t, dir).Known.Of(netip.MustParseAddr(source), time.Now()).String()
}

// TestKnownFromLog: the log lines of some days make senders known, and a restarted agent knows them too.
func TestKnownFromLog(t *testing.T) {
	d := openTrapped(t, t.TempDir())
	var log mailLog
	now := time.Now()
	for day := range 12 {
		at := now.AddDate(0, 0, day-12)
		log.delivers(at, "192.0.2.1")
		if day == 3 {
			log.delivers(at, "192.0.2.2")
		}
		log.say(at, "smtpd[7]: 4F00000A%02d: client=home[203.0.113.4], sasl_method=PLAIN, sasl_username=reader1@example.org", day)
	}
	log.say(now, "smtpd[7]: 4F00000B01: client=home[203.0.113.5], sasl_method=PLAIN, sasl_username=reader1@example.org")
	log.say(now, "qmgr[8]: 4F00000B01: from=<reader1@example.org>, size=2000, nrcpt=1 (queue active)")
	log.say(now, "smtp[9]: 4F00000B01: to=<friend@example.net>, relay=mx.example.net[198.51.100.3]:25, delay=0.1, delays=0/0/0/0.1, dsn=2.0.0, status=sent (250 2.0.0 ok)")
	var lines [][]byte
	for line := range strings.Lines(log.String()) {
		lines = append(lines, []byte(strings.TrimSpace(line)))
	}
	d.Take(&tail.Batch{Input: "file:/log", Lines: lines, Mark: []byte("1")})
	d.Known.Hurry()
	if err := d.Keeper.Commit(); err != nil {
		t.Fatal(err)
	}
	for _, d := range []*agent{d, d.onDisk(t)} {
		for source, want := range map[string]string{
			"192.0.2.1": "mail accepted on 12 days", "192.0.2.2": "", "203.0.113.4": "users log in from it",
			"198.51.100.3": "our users write to it", "192.0.2.3": "",
		} {
			if got := d.Known.Of(netip.MustParseAddr(source), now).String(); got != want {
				t.Errorf("%s: %q, want %q", source, got, want)
			}
		}
	}
}

// TestClusterKnown: who is known to a node is known to the others too, and they remember it.
func TestClusterKnown(t *testing.T) {
	c := newCrew(t)
	a := c.add("")
	a.delivers("198.18.0.9", 1)
	a.await("knows the sender", func() bool { return a.status().KnownSenders == 1 })
	b := c.add("")
	b.await("knows it too", func() bool {
		return whyKnownOnDisk(t, b.path("state.db"), "198.18.0.9") == "known to other hosts of the cluster"
	})
}
