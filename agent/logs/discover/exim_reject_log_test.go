package discover

import (
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/logs/logtest"
	"github.com/mxshield/mxshield/agent/logs/stream"
)

func TestRejectLogIsSelectedWithMainLog(t *testing.T) {
	const mainLog, rejectLog = "/var/log/exim4/mainlog", "/var/log/exim4/rejectlog"
	for _, tt := range []struct {
		name    string
		setting string // Exim's reply; empty if it cannot be run
		file    string // was last written a week ago
		want    bool
	}{
		{"not created yet", "write_rejectlog", "", true},
		{"turned off", "no_write_rejectlog", rejectLog, false},
		{"old", "", rejectLog, true},
		{"rotated", "", rejectLog + ".1", true},
		{"never written", "", "", false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			h := newMailHost(t)
			h.writeFile(mainLog, justNow, eximLine)
			if tt.file != "" {
				h.writeFile(tt.file, 7*24*time.Hour, eximLine)
			}
			h.opts.Exim = []string{logtest.FakeCommand(t, `[ "$2" = write_rejectlog ] && echo `+tt.setting)}

			want := selected("file:"+mainLog, "Exim")
			if tt.want {
				want = append(want, wantLog{"file:" + rejectLog, "Exim"})
			}
			h.wantDiscovered(want, noneSkipped)
		})
	}
}

func TestMissingRejectLogDoesNotDelayCatchingUp(t *testing.T) {
	h := newMailHost(t)
	h.writeFile("/var/log/exim4/mainlog", justNow, eximLine)
	h.writeFile("/var/log/exim4/rejectlog.1", justNow, eximLine)
	found, err := Logs(t.Context(), h.opts)
	must(t, err)

	in := NewAuto(found, AutoOptions{Discover: h.opts})
	in.followed[0].caughtUp = true
	out := make(chan stream.Batch, 2)
	in.forward(t.Context(), stream.Batch{}, out)
	if len(in.followed) != 2 || !in.caughtUp {
		t.Errorf("with %d logs, caughtUp = %t; want 2 and true", len(in.followed), in.caughtUp)
	}
}

func TestReadsRejectLog(t *testing.T) {
	for _, tt := range []struct {
		id, mainLog string
		want        bool
	}{
		{"file:/var/log/exim_rejectlog", "/var/log/exim_mainlog", true},
		{"file:/var/log/exim4/*log", "/var/log/exim4/mainlog", true},
		{"file:/var/log/exim4/rejectlog", "/var/log/exim4/mainlog.2.gz", true},
		{"file:/var/log/exim/reject-*", "/var/log/exim/main-20260302", true},
		{"file:/var/log/exim4/mainlog", "/var/log/exim4/mainlog", false},
		{"file:/var/log/other/rejectlog", "/var/log/exim4/mainlog", false},
		{"file:/var/log/*", "/var/log/mail.log", false},
	} {
		if got := ReadsRejectLog([]string{tt.id}, tt.mainLog); got != tt.want {
			t.Errorf("ReadsRejectLog(%s, %s) = %t, want %t", tt.id, tt.mainLog, got, tt.want)
		}
	}
}

func TestRejectLogBesideMainLog(t *testing.T) {
	for mainLog, want := range map[string]string{
		"/var/log/exim_mainlog":           "/var/log/exim_rejectlog",
		"/var/log/exim/main-mydomain.log": "/var/log/exim/reject-mydomain.log",
		"/var/log/domains/exim.log":       "",
	} {
		if got := rejectLogBeside(mainLog); got != want {
			t.Errorf("rejectLogBeside(%q) = %q, want %q", mainLog, got, want)
		}
	}
}
