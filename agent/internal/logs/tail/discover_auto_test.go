package tail

import (
	"context"
	"os"
	"slices"
	"strings"
	"testing"
	"time"
)

// TestAuto: the agent is there before the mail server. Its log is found when it comes, and what takes its place later is read
// from where the old one ended.
func TestAuto(t *testing.T) {
	h := newMailHost(t)
	found, err := Discover(t.Context(), h.opts)
	must(t, err)
	told := make(chan Discovered, 16)
	o := AutoOptions{Discover: h.opts, File: FileOptions{Stamp: testStamp, Poll: 10 * time.Millisecond}, Quiet: 50 * time.Millisecond, First: 10 * time.Millisecond,
		Found: func(d Discovered) { told <- d }}
	in := NewAuto(found, o)
	r := follow(t, in, nil)
	ids := func() (list []string) {
		for _, p := range in.Inputs() {
			list = append(list, strings.TrimPrefix(p.ID(), "file:"+h.opts.Root))
		}
		return list
	}
	if got := ids(); !slices.Equal(got, []string{"/var/log/mail.log"}) {
		t.Fatalf("follows %q", got)
	}
	line := func(age time.Duration, text string) string {
		return time.Now().Add(-age).Format(time.Stamp) + " mx1 postfix/smtpd[7]: " + text
	}
	one, two := line(time.Hour, "one"), line(time.Minute, "two")
	h.file("/var/log/maillog", 0, one, two)
	r.want(one, two)
	if d := <-told; len(d.Inputs) != 1 || !strings.HasSuffix(d.Inputs[0].File, "maillog") {
		t.Errorf("told of %+v", d)
	}

	// Syslog writes elsewhere from now on, and has copied what it had.
	before, now := line(time.Hour, "copied"), line(-time.Second, "three")
	must(t, os.Remove(h.opts.at("/var/log/maillog")))
	h.file("/var/log/mail.log", 0, before, now)
	r.want(one, two, now)
	if got := ids(); !slices.Equal(got, []string{"/var/log/mail.log"}) {
		t.Errorf("follows %q", got)
	}
	if s := in.Status(); s.State != Following && s.State != Reading {
		t.Errorf("status %+v", s)
	}
	r.stop()

	// The next start finds it where it is, and reads on.
	found, err = Discover(t.Context(), h.opts)
	must(t, err)
	o.Marks = r.marks
	r = follow(t, NewAuto(found, o), r.marks)
	four := line(-time.Second, "four")
	appendTo(t, h.opts.at("/var/log/mail.log"), four+"\n")
	r.want(four)
}

// TestAutoWhileBusy: one log has new lines all the time. Another mail server's log is read beside it, and nothing takes its place.
func TestAutoWhileBusy(t *testing.T) {
	h := newMailHost(t)
	h.file("/var/log/exim_mainlog", 0, fromExim)
	found, err := Discover(t.Context(), h.opts)
	must(t, err)
	in := NewAuto(found, AutoOptions{})
	before := len(in.Inputs())
	ctx, stop := context.WithCancel(t.Context())
	look := func() int {
		found, err := Discover(ctx, h.opts)
		must(t, err)
		if !in.change(ctx, found, true, nil) {
			t.Fatal("it ended")
		}
		return len(in.Inputs())
	}
	h.file("/var/log/maillog", 0, fromDovecot)
	if n := look(); n != before+1 {
		t.Errorf("%d logs are read, before it were %d", n, before)
	}
	must(t, os.Remove(h.opts.at("/var/log/exim_mainlog"))) // as in the middle of a rotation
	if n := look(); n != before+1 {
		t.Errorf("%d logs are read during a rotation, before it were %d", n, before+1)
	}
	stop()
	<-in.parts[before].done
}
