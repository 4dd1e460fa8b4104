package discover

import (
	"context"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/logs/logtest"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/logs/tail"
)

// lineAged returns a line that Postfix logged age ago. A negative age dates it in the future.
func lineAged(age time.Duration, text string) string {
	return time.Now().Add(-age).Format(time.Stamp) + " mx1 postfix/smtpd[7]: " + text
}

// followedPaths returns the paths of the logs that in follows, as they appear on the simulated host.
func followedPaths(h *mailHost, in *Auto) (paths []string) {
	for _, input := range in.Inputs() {
		paths = append(paths, strings.TrimPrefix(input.ID(), "file:"+h.opts.Root))
	}
	return paths
}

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

	// Without any log, the agent waits for the default path.
	if got, want := followedPaths(h, in), []string{"/var/log/mail.log"}; !slices.Equal(got, want) {
		t.Fatalf("followed logs at first = %q, want %q", got, want)
	}

	// The mail server starts to log to another file than the one that is awaited.
	one := lineAged(time.Hour, "one")
	two := lineAged(time.Minute, "two")
	h.writeFile("/var/log/maillog", justNow, one, two)
	r.WantLines(one, two)
	if result := <-changes; len(result.Inputs) != 1 || !strings.HasSuffix(result.Inputs[0].File, "maillog") {
		t.Errorf("OnChange was called with %+v, want only maillog", result)
	}

	// Syslog switches to another file, which also contains a copy of older lines.
	copied := lineAged(time.Hour, "copied")
	three := lineAged(-time.Second, "three")
	must(t, os.Remove(h.opts.underRoot("/var/log/maillog")))
	h.writeFile("/var/log/mail.log", justNow, copied, three)
	r.WantLines(one, two, three)

	// A search that overlaps the switch finds both files. The next one drops the old file.
	r.WaitStatus("following only the new file", func(s stream.Status) bool {
		return s.State == stream.Following && slices.Equal(followedPaths(h, in), []string{"/var/log/mail.log"})
	})
	r.Stop()

	// After a restart, the new file is discovered and reading resumes at its checkpoint.
	found, err = Logs(t.Context(), h.opts)
	must(t, err)
	opts.Checkpoints = r.Checkpoints
	r = logtest.StartMulti(t, NewAuto(found, opts), r.Checkpoints)
	four := lineAged(-time.Second, "four")
	logtest.AppendTo(t, h.opts.underRoot("/var/log/mail.log"), four+"\n")
	r.WantLines(four)
}

// TestAutoDiscoveryRemovesNoLogWhileLinesArrive checks that a busy log is never replaced, and that another server's log
// is added next to it.
func TestAutoDiscoveryRemovesNoLogWhileLinesArrive(t *testing.T) {
	h := newMailHost(t)
	h.writeFile("/var/log/exim_mainlog", justNow, eximLine)
	found, err := Logs(t.Context(), h.opts)
	must(t, err)
	in := NewAuto(found, AutoOptions{})
	before := len(in.Inputs())

	ctx, stop := context.WithCancel(t.Context())
	rescan := func() int {
		found, err := Logs(ctx, h.opts)
		must(t, err)
		in.lastLineAt = time.Now()
		in.updateFollowedLogs(ctx, found, in.lastLineAt.Add(-time.Minute))
		return len(in.Inputs())
	}

	h.writeFile("/var/log/maillog", justNow, dovecotSyslogLine)
	if n := rescan(); n != before+1 {
		t.Errorf("%d logs are followed after one has appeared, want %d", n, before+1)
	}

	must(t, os.Remove(h.opts.underRoot("/var/log/exim_mainlog"))) // simulate a rotation in progress
	if n := rescan(); n != before+1 {
		t.Errorf("%d logs are followed during a rotation, want %d", n, before+1)
	}

	stop()
	<-in.followed[before].done // wait for the reader of the added log, which uses the test's directory
}
