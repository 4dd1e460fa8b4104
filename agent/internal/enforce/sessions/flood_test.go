package sessions

import (
	"context"
	"encoding/binary"
	"net"
	"net/netip"
	"runtime"
	"slices"
	"testing"
	"time"
	"unsafe"

	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"
)

// Whom nobody accepts waits in the queue; the others have a process. End ends those that it is given, and no other.
func TestWaitingSessions(t *testing.T) {
	p := newPlace(t)
	p.listen("tcp4", "192.0.2.25:25")
	l, err := net.Listen("tcp4", "192.0.2.25:587") // and accepts nobody
	must(t, err)
	defer l.Close()
	served := p.dial("198.18.0.1", "192.0.2.25:25")
	var waits [2]net.Conn
	p.in(p.world, func() {
		for i, from := range []string{"198.18.0.2", "198.18.0.3"} {
			d := net.Dialer{Timeout: patience, LocalAddr: &net.TCPAddr{IP: net.ParseIP(from)}}
			waits[i], err = d.Dial("tcp", "192.0.2.25:587")
			must(t, err)
			t.Cleanup(func() { waits[i].Close() })
		}
	})
	look := func() (waiting int, list []Session) {
		waiting, err := Waiting(ports)
		must(t, err)
		list, err = Sessions(ports)
		must(t, err)
		return waiting, list
	}
	var list []Session
	eventually(t, "two wait and one is served", func() bool {
		waiting, all := look()
		accepted := 0
		for _, s := range all {
			if s.Accepted {
				accepted++
			}
		}
		list = all
		return waiting == 2 && len(all) == 3 && accepted == 1
	})
	eventually(t, "who talks in the queue has waited as long", func() bool {
		_, err := waits[0].Write([]byte("x"))
		must(t, err)
		_, list := look()
		return !slices.ContainsFunc(list, func(s Session) bool { return !s.Accepted && s.Queued < 300*time.Millisecond })
	})
	for _, s := range list {
		if s.Accepted != (s.Peer.Addr().String() == "198.18.0.1") {
			t.Errorf("%+v", s)
		}
		if s.Peer.Addr().String() == "198.18.0.3" {
			n, err := End([]Session{s, s})
			if n != 1 || err != nil {
				t.Errorf("ended %d: %v", n, err)
			}
		}
	}
	if !reset(waits[1]) {
		t.Error("the third session goes on")
	}
	if !lives(served) {
		t.Error("the served session has ended too")
	}
}

// The client owes an answer if the mail server spoke last.
func TestSilent(t *testing.T) {
	var i unix.TCPInfo
	info := make([]byte, unsafe.Sizeof(i))
	for _, c := range []struct {
		sent, received       uint32
		timesSent, timesRecv uint32
		want                 time.Duration
	}{
		{0, 0, 0, 0, 0},
		{10_000, 20_000, 3, 2, 10 * time.Second},
		{20_000, 10_000, 3, 3, 0},
		{500, 501, 1, 0, 500 * time.Millisecond},
		{7000, 7000, 0, 0, 0},               // not greeted yet
		{7000, 7000, 1, 0, 7 * time.Second}, // greeted at once
		{7000, 7000, 1, 1, 0},               // and has answered at once
		{7000, 7000, 5, 4, 7 * time.Second},
	} {
		binary.NativeEndian.PutUint32(info[unsafe.Offsetof(i.Last_data_sent):], c.sent)
		binary.NativeEndian.PutUint32(info[unsafe.Offsetof(i.Last_data_recv):], c.received)
		binary.NativeEndian.PutUint32(info[unsafe.Offsetof(i.Data_segs_out):], c.timesSent)
		binary.NativeEndian.PutUint32(info[unsafe.Offsetof(i.Data_segs_in):], c.timesRecv)
		if sent, got := quiet(info); got != c.want || sent != time.Duration(c.sent)*time.Millisecond {
			t.Errorf("sent %d, received %d ms ago: sent %s ago, silent for %s, want %s", c.sent, c.received, sent, got, c.want)
		}
	}
	if sent, silent := quiet(info[:40]); sent != 0 || silent != 0 {
		t.Error("an old kernel's short answer is misread")
	}
}

// Ended tells of each connection once, whoever ends it, and of no other port.
func TestEnded(t *testing.T) {
	t.Parallel()
	p := newPlace(t)
	p.listen("tcp4", "192.0.2.25:25")
	p.listen("tcp6", "["+host6+"]:587")
	p.listen("tcp4", "192.0.2.25:2525")
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	ended, done := make(chan netip.Addr, 1000), make(chan error, 1)
	go func() {
		runtime.LockOSThread()
		if err := netns.Set(p.host); err != nil {
			done <- err
			return
		}
		done <- Ended(ctx, ports, func(_ ID, a netip.Addr) { ended <- a })
	}()
	// Until it listens, news is lost.
	eventually(t, "an end is told", func() bool {
		must(t, p.dial("198.18.0.9", "192.0.2.25:25").Close())
		select {
		case <-ended:
			return true
		case <-time.After(20 * time.Millisecond):
			return false
		}
	})
	must(t, p.dial("198.18.0.1", "192.0.2.25:2525").Close())
	must(t, p.dial("2001:db8:bad::1", "["+host6+"]:587").Close())
	want := map[string]bool{"2001:db8:bad::1": true}
	for range 50 {
		must(t, p.dial("198.18.0.1", "192.0.2.25:25").Close())
	}
	for n := 0; n < 50; {
		switch a := (<-ended).String(); {
		case a == "198.18.0.1":
			n++
		case want[a]:
			delete(want, a)
		case a != "198.18.0.9":
			t.Errorf("%s has ended", a)
		}
	}
	if len(want) > 0 {
		t.Errorf("not told: %v", want)
	}
	cancel()
	must(t, <-done)
	if len(ended) > 0 {
		t.Errorf("%d more were told", len(ended))
	}
}
