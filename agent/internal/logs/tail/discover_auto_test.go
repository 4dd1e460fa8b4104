package tail

import (
	"context"
	"os"
	"slices"
	"strings"
	"testing"
	"time"
)

// TestAutoDiscoverySwitchesToNewLog starts the agent before the mail server. The log must be found when it appears, and
// a log that later replaces it must be read from where the old one ended.
func TestAutoDiscoverySwitchesToNewLog(t *testing.T) {
	h := newMailHost(t)
	found, err := Discover(t.Context(), h.opts)
	must(t, err)
	changes := make(chan Discovered, 16)
	o := AutoOptions{
		Discover:              h.opts,
		File:                  FileOptions{ParseTimestamp: parseTestTimestamp, PollInterval: 10 * time.Millisecond},
		RescanInterval:        50 * time.Millisecond,
		InitialRescanInterval: 10 * time.Millisecond,
		OnChange:              func(d Discovered) { changes <- d },
	}
	in := NewAutoDiscovery(found, o)
	r := startMultiInput(t, in, nil)
	ids := func() (list []string) {
		for _, p := range in.Inputs() {
			list = append(list, strings.TrimPrefix(p.ID(), "file:"+h.opts.Root))
		}
		return list
	}
	if got := ids(); !slices.Equal(got, []string{"/var/log/mail.log"}) {
		t.Fatalf("followed logs: %q", got)
	}
	line := func(age time.Duration, text string) string {
		return time.Now().Add(-age).Format(time.Stamp) + " mx1 postfix/smtpd[7]: " + text
	}
	one := line(time.Hour, "one")
	two := line(time.Minute, "two")
	h.writeFile("/var/log/maillog", 0, one, two)
	r.wantLines(one, two)
	if d := <-changes; len(d.Inputs) != 1 || !strings.HasSuffix(d.Inputs[0].File, "maillog") {
		t.Errorf("OnChange was called with %+v", d)
	}

	// Syslog switches to another file, which also contains a copy of older lines.
	before := line(time.Hour, "copied")
	now := line(-time.Second, "three")
	must(t, os.Remove(h.opts.underRoot("/var/log/maillog")))
	h.writeFile("/var/log/mail.log", 0, before, now)
	r.wantLines(one, two, now)
	if got := ids(); !slices.Equal(got, []string{"/var/log/mail.log"}) {
		t.Errorf("followed logs: %q", got)
	}
	if s := in.Status(); s.State != Following && s.State != Reading {
		t.Errorf("status %+v", s)
	}
	r.stop()

	// After a restart, the new file is discovered and reading resumes at its checkpoint.
	found, err = Discover(t.Context(), h.opts)
	must(t, err)
	o.Checkpoints = r.checkpoints
	r = startMultiInput(t, NewAutoDiscovery(found, o), r.checkpoints)
	four := line(-time.Second, "four")
	appendTo(t, h.opts.underRoot("/var/log/mail.log"), four+"\n")
	r.wantLines(four)
}

// TestAutoDiscoveryRemovesNoLogWhileLinesArrive checks that a busy log is never replaced, and that another server's log
// is added next to it.
func TestAutoDiscoveryRemovesNoLogWhileLinesArrive(t *testing.T) {
	h := newMailHost(t)
	h.writeFile("/var/log/exim_mainlog", 0, eximLine)
	found, err := Discover(t.Context(), h.opts)
	must(t, err)
	in := NewAutoDiscovery(found, AutoOptions{})
	before := len(in.Inputs())
	ctx, stop := context.WithCancel(t.Context())
	rescan := func() int {
		found, err := Discover(ctx, h.opts)
		must(t, err)
		if !in.updateFollowedLogs(ctx, found, true, nil) {
			t.Fatal("updateParts returned false")
		}
		return len(in.Inputs())
	}
	h.writeFile("/var/log/maillog", 0, dovecotSyslogLine)
	if n := rescan(); n != before+1 {
		t.Errorf("%d logs are followed, previously %d", n, before)
	}
	must(t, os.Remove(h.opts.underRoot("/var/log/exim_mainlog"))) // simulate a rotation in progress
	if n := rescan(); n != before+1 {
		t.Errorf("%d logs are followed during a rotation, previously %d", n, before+1)
	}
	stop()
	<-in.followed[before].done
}
