package discover

import (
	"context"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/logs/logtest"
	"github.com/mxshield/mxshield/agent/internal/logs/stream"
	"github.com/mxshield/mxshield/agent/internal/logs/tail"
)

// TestAutoDiscoverySwitchesToNewLog starts the agent before the mail server. The log must be found when it appears, and
// a log that later replaces it must be read from where the old one ended.
func TestAutoDiscoverySwitchesToNewLog(t *testing.T) {
	h := newMailHost(t)
	found, err := Logs(t.Context(), h.opts)
	must(t, err)
	changes := make(chan Result, 16)
	fileOpts := tail.FileOptions{ParseTimestamp: logtest.ParseTimestamp, PollInterval: 10 * time.Millisecond}
	opts := AutoOptions{
		Discover:              h.opts,
		File:                  fileOpts,
		RescanInterval:        50 * time.Millisecond,
		InitialRescanInterval: 10 * time.Millisecond,
		OnChange:              func(result Result) { changes <- result },
	}
	in := NewAuto(found, opts)
	r := logtest.StartMulti(t, in, nil)

	ids := func() (list []string) {
		for _, input := range in.Inputs() {
			list = append(list, strings.TrimPrefix(input.ID(), "file:"+h.opts.Root))
		}
		return list
	}
	if got, want := ids(), []string{"/var/log/mail.log"}; !slices.Equal(got, want) {
		t.Fatalf("followed logs at first = %q, want %q", got, want)
	}

	// The mail server starts to log to another file than the one that is awaited.
	line := func(age time.Duration, text string) string {
		return time.Now().Add(-age).Format(time.Stamp) + " mx1 postfix/smtpd[7]: " + text
	}
	one := line(time.Hour, "one")
	two := line(time.Minute, "two")
	h.writeFile("/var/log/maillog", 0, one, two)
	r.WantLines(one, two)
	if result := <-changes; len(result.Inputs) != 1 || !strings.HasSuffix(result.Inputs[0].File, "maillog") {
		t.Errorf("OnChange was called with %+v, want only maillog", result)
	}

	// Syslog switches to another file, which also contains a copy of older lines.
	before := line(time.Hour, "copied")
	now := line(-time.Second, "three")
	must(t, os.Remove(h.opts.underRoot("/var/log/maillog")))
	h.writeFile("/var/log/mail.log", 0, before, now)
	r.WantLines(one, two, now)
	if got, want := ids(), []string{"/var/log/mail.log"}; !slices.Equal(got, want) {
		t.Errorf("followed logs after the switch = %q, want %q", got, want)
	}
	if s := in.Status(); s.State != stream.Following && s.State != stream.Reading {
		t.Errorf("State = %q, want following or reading", s.State)
	}
	r.Stop()

	// After a restart, the new file is discovered and reading resumes at its checkpoint.
	found, err = Logs(t.Context(), h.opts)
	must(t, err)
	opts.Checkpoints = r.Checkpoints
	r = logtest.StartMulti(t, NewAuto(found, opts), r.Checkpoints)
	four := line(-time.Second, "four")
	logtest.AppendTo(t, h.opts.underRoot("/var/log/mail.log"), four+"\n")
	r.WantLines(four)
}

// TestAutoDiscoveryRemovesNoLogWhileLinesArrive checks that a busy log is never replaced, and that another server's log
// is added next to it.
func TestAutoDiscoveryRemovesNoLogWhileLinesArrive(t *testing.T) {
	h := newMailHost(t)
	h.writeFile("/var/log/exim_mainlog", 0, eximLine)
	found, err := Logs(t.Context(), h.opts)
	must(t, err)
	in := NewAuto(found, AutoOptions{})
	before := len(in.Inputs())

	ctx, stop := context.WithCancel(t.Context())
	rescan := func() int {
		found, err := Logs(ctx, h.opts)
		must(t, err)
		const busy = true
		in.updateFollowedLogs(ctx, found, busy)
		return len(in.Inputs())
	}

	h.writeFile("/var/log/maillog", 0, dovecotSyslogLine)
	if n := rescan(); n != before+1 {
		t.Errorf("%d logs are followed after one has appeared, want %d", n, before+1)
	}

	must(t, os.Remove(h.opts.underRoot("/var/log/exim_mainlog"))) // simulate a rotation in progress
	if n := rescan(); n != before+1 {
		t.Errorf("%d logs are followed during a rotation, want %d", n, before+1)
	}

	stop()
	<-in.followed[before].done
}
