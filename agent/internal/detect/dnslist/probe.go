package dnslist

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"time"
)

// A list is tested before it is used, every 15 minutes, and after a suspension. By RFC 5782 section 5 it must list 127.0.0.2 and must not list
// 127.0.0.1. It must not list a canary either: a random address of 127/8, which cannot be in any cache. IPv6 has the same addresses as
// ::ffff:127.0.0.2 and so on. If the first one is not listed, the list has no IPv6.
const (
	probeEvery  = 15 * time.Minute
	probeTime   = 30 * time.Second // for all questions of a test
	canaryEvery = time.Minute      // a listing only counts if the list was right about a canary within this time
)

var (
	testListed = netip.AddrFrom4([4]byte{127, 0, 0, 2})
	testClean  = netip.AddrFrom4([4]byte{127, 0, 0, 1})
)

// due says whether it is time for a test.
func (z *zone) due(fam int, now time.Time) bool {
	z.mu.Lock()
	defer z.mu.Unlock()
	f := &z.fam[fam]
	return !f.testing && (f.state == New || !now.Before(f.next) || f.next.Sub(now) > backoffMost)
}

// probe tests the list for an address family, and sets its state.
func (z *zone) probe(ctx context.Context, fam int) {
	z.mu.Lock()
	f := &z.fam[fam]
	if f.testing {
		z.mu.Unlock()
		return
	}
	f.testing = true
	was := f.state
	z.mu.Unlock()
	defer func() {
		z.mu.Lock()
		f.testing = false
		f.settled()
		z.mu.Unlock()
	}()
	reason, hint, unsupported := z.test(ctx, fam)
	if errors.Is(ctx.Err(), context.Canceled) && reason != "" {
		return // the agent stops
	}
	if reason != "" {
		z.suspend(fam, reason, hint, 0)
		return
	}
	z.mu.Lock()
	now := z.e.o.Now()
	next := OK
	if unsupported {
		next = Unsupported
	}
	if f.state != next {
		f.since = now
	}
	f.state, f.reason, f.hint, f.backoff, f.next, f.canary = next, "", "", 0, now.Add(probeEvery), now
	z.mu.Unlock()
	if was == Suspended && next == OK {
		z.e.o.Log.Info("a DNS list is right again", "list", z.Name, "family", famNames[fam])
	}
}

var famNames = [2]string{"IPv4", "IPv6"}

// test returns why the list is in error, or that it has no such family.
func (z *zone) test(ctx context.Context, fam int) (reason, hint string, unsupported bool) {
	at := func(a netip.Addr) netip.Addr {
		if fam == 1 {
			return mapped(a)
		}
		return a
	}
	if !z.noListed {
		o := z.query(ctx, at(testListed), true)
		switch {
		case o.err != nil:
			return "its test entry cannot be asked for: " + o.err.Words(), z.silence(o.err), false
		case o.reason != "":
			return o.reason, o.hint, false
		case o.clean && fam == 1:
			return "", "", true
		case len(o.codes) == 0:
			return fmt.Sprintf("it does not list its test entry %s (RFC 5782)", testListed), "the list is dead, the zone's name is wrong, or this resolver is refused", false
		}
	}
	if reason, hint = z.canary(ctx, fam); reason != "" || z.noClean {
		return reason, hint, false
	}
	if reason, hint = z.proper(ctx); reason != "" {
		return reason, hint, false
	}
	o := z.query(ctx, at(testClean), true)
	switch {
	case o.err != nil:
		return "its test entry cannot be asked for: " + o.err.Words(), z.silence(o.err), false
	case o.reason != "":
		return o.reason, o.hint, false
	case !o.clean:
		return fmt.Sprintf("it lists %s, which must not be listed (RFC 5782)", testClean), z.everybodyHint(), false
	}
	return "", "", false
}

// canary asks for a canary, and returns why the list is in error.
func (z *zone) canary(ctx context.Context, fam int) (reason, hint string) {
	if z.noClean {
		return "", ""
	}
	var b [4]byte
	binary.BigEndian.PutUint32(b[:], rand.Uint32())
	b[0], b[1] = 127, 1+b[1]%254
	a := netip.AddrFrom4(b)
	if fam == 1 {
		a = mapped(a)
	}
	o := z.query(ctx, a, true)
	switch {
	case o.err != nil:
		return "it could not be tested: " + o.err.Words(), z.silence(o.err)
	case o.reason != "":
		return o.reason, o.hint
	case !o.clean:
		return fmt.Sprintf("it lists %s, an address nobody can have", a), z.everybodyHint()
	}
	return "", ""
}

// everybodyHint is what to do about a list that names everybody.
func (z *zone) everybodyHint() string {
	if z.refuses {
		return "take it out of the mail server's settings, because it makes the server refuse everybody: its domain may have expired, or it punishes too many queries"
	}
	return "a list that lists everything: its domain may have expired, or it punishes too many queries"
}

// believe says whether a listing counts now. If the last canary is too old, it asks for another one.
func (z *zone) believe(ctx context.Context, fam int) bool {
	if z.noClean {
		return true
	}
	z.canaries.Lock() // a question that waits here finds it done
	defer z.canaries.Unlock()
	z.mu.Lock()
	f := &z.fam[fam]
	since, state := z.e.o.Now().Sub(f.canary), f.state
	z.mu.Unlock()
	if state != OK || since >= 0 && since < canaryEvery {
		return state == OK
	}
	reason, hint := z.canary(ctx, fam)
	if reason == "" {
		z.mu.Lock()
		defer z.mu.Unlock()
		if f.state == OK {
			f.canary = z.e.o.Now()
		}
		return f.state == OK
	}
	if ctx.Err() == nil {
		z.suspend(fam, reason, hint, 0)
	}
	return false
}
