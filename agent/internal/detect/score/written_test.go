package score

import (
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// TestMailToEverywhere: one of us who writes to hundreds of thousands of hosts makes no correspondent of a stranger, though what is
// remembered of them is not exact.
func TestMailToEverywhere(t *testing.T) {
	x := newServer()
	for i := range 200_000 {
		a := netip.AddrFrom4([4]byte{20, byte(i >> 16), byte(i >> 8), byte(i)})
		x.see(maillog.Event{Kind: maillog.Written, Source: a, User: name(1), Submission: true, Asked: at(i, 1)})
	}
	known := 0
	for i := range 100_000 {
		if x.site.written.knows(name(i + 1)) {
			known++
		}
	}
	if known > 100 {
		t.Errorf("%d of 100000 strangers are correspondents", known)
	}
}

// TestCorrespondents: a host that three people of ours write to on three days may have a list with many of our dead addresses. Nobody
// gets there by what he does himself.
func TestCorrespondents(t *testing.T) {
	const day = 24 * time.Hour
	for name, c := range map[string]struct {
		before func(x *server)
		spared bool
	}{
		"three people, three days": {func(x *server) { x.each(3, day, func(i int) { x.write(i) }) }, true},
		"people with a mailbox here, over webmail": {func(x *server) {
			x.each(3, day, func(i int) {
				x.mail(friendAddr, 50+i)
				x.see(maillog.Event{Kind: maillog.Written, User: at(ownDomain, 50+i), Asked: at(700, 1)})
			})
		}, true},
		"nobody":                  {func(*server) {}, false},
		"three people in one day": {func(x *server) { x.each(3, time.Hour, func(i int) { x.write(i) }) }, false},
		"one account, every day":  {func(x *server) { x.each(10, day, func(int) { x.write(1) }) }, false},
		"senders without a mailbox": {func(x *server) {
			x.each(5, day, func(i int) { x.see(maillog.Event{Kind: maillog.Written, User: at(800, i), Asked: at(700, 1)}) })
		}, false},
		"answers to what it sends": {func(x *server) {
			x.each(5, day, func(i int) {
				x.see(maillog.Event{Kind: maillog.Delivered, User: uint64(uint32(at(700, 1)))})
				x.wait(time.Minute)
				x.write(i)
			})
		}, false},
		"long ago": {func(x *server) {
			x.each(3, day, func(i int) { x.write(i) })
			x.wait(60 * day)
			x.mail(friendAddr, 1)
			x.write(9)
		}, false},
	} {
		t.Run(name, func(t *testing.T) {
			x := newServer()
			c.before(x)
			y := newServer()
			x.Changed(func(k, v []byte) {
				if v == nil { // it can be deleted
					return
				}
				if err := y.Load(k, v); err != nil {
					t.Error(err)
				}
			}, func(_, _ []byte) {})
			for _, x := range []*server{x, y} { // now, and after a restart
				x.now = t0.Add(70 * day)
				if c.spared {
					x.now = t0.Add(4 * day)
				}
				x.do(maillog.UnknownRecipient, 40, time.Second)
				if got := len(x.blocks) == 0; got != c.spared {
					t.Errorf("spared: %v, want %v; %s", got, c.spared, x.account())
				}
			}
		})
	}
}
