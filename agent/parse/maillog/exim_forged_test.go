package maillog

import (
	"strings"
	"testing"
	"time"
)

func TestOffenceInDirectoryOfCallerCountsOnlyFromRejectLog(t *testing.T) {
	const (
		call    = "cwd=/home/anna/a 2 args: b"
		offence = `SMTP syntax error in "FOO" H=(pc) [192.0.2.7] unrecognized command`
	)
	name := strings.Repeat("x", 200)
	for _, tt := range []struct {
		before []string
		want   Kind
	}{
		{[]string{call}, Other},
		{[]string{call, name + "/", name + "/", "cwd=/ 2 args: exim -q"}, Other},
		{[]string{call, name, name}, ProtocolError}, // too long for a file name
		{[]string{"cwd=/var/spool/exim 3 args: /usr/sbin/exim -Mc 1rgXyz-0001Ab-Cd"}, ProtocolError},
	} {
		p := New(Options{MultipleLogs: true})
		p.SwitchLog("file:/var/log/exim_rejectlog", Auto)
		p.SwitchLog("file:/var/log/exim_mainlog", Auto)

		var e Event
		for _, msg := range append(tt.before, offence) {
			p.Parse([]byte("2026-03-02 12:00:00 "+msg), time.Date(2026, 3, 2, 12, 0, 0, 0, time.UTC), &e)
		}
		if e.Kind != tt.want {
			t.Errorf("after %.40q: got %v, want %v", tt.before, e.Kind, tt.want)
		}
	}
}
