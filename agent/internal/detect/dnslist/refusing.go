package dnslist

import (
	"context"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
)

// This file is about the lists by which the mail server itself refuses clients. They are asked only about such clients, and an answer
// counts as the mail server counts it: see Refusing.

// Refusing returns the list of a name in the settings or the log of a mail server. The name may begin with a key, which is secret.
func Refusing(name string) (List, error) {
	key, zone := cutKey(strings.ToLower(strings.TrimSuffix(name, ".")))
	l, err := NewList(zone)
	if err != nil {
		return l, err
	}
	if why := l.Gone(); why != "" {
		return l, fmt.Errorf("%s: %s", l.Name, why)
	}
	if len(l.Codes) > 0 && !slices.ContainsFunc(l.Codes, func(c Code) bool { return c.Points > 0 }) {
		return l, fmt.Errorf("%s names good senders", l.Name)
	}
	l.key, l.refuses, l.meanings, l.Codes = key, true, l.Codes, []Code{{Pattern: anyAnswer, Points: 1}}
	return l, nil
}

// anyAnswer matches all answers. Errors are found before.
var anyAnswer = mustPattern("127.[0..255].[0..255].[0..255]")

// Lists whose users have a key of their own, as the first label: docs.spamhaus.com (DQS) and docs.abusix.com.
var keyed = []string{".dq.spamhaus.net", ".mail.abusix.zone"}

// longLabel is the length from which on a first label with letters and digits is taken for a key. Keys of Spamhaus have 26 characters.
const longLabel = 16

// cutKey cuts the key from the name of a zone.
func cutKey(name string) (key, zone string) {
	first, rest, _ := strings.Cut(name, ".")
	for _, k := range keyed {
		if list, ok := strings.CutSuffix(name, k); ok && strings.Contains(list, ".") {
			return first, rest
		}
	}
	if len(first) >= longLabel && strings.ContainsAny(first, "0123456789") && strings.ContainsAny(first, "abcdefghijklmnopqrstuvwxyz") && strings.Contains(rest, ".") {
		return first, rest
	}
	return "", name
}

// Zone returns the zone of a name that may begin with a key.
func Zone(name string) string {
	_, zone := cutKey(strings.ToLower(strings.TrimSuffix(name, ".")))
	return zone
}

// NoKey says that the list answers nothing, because only the mail server has the key.
func (l *List) NoKey() bool { return l.needsKey && l.key == "" }

// meaning returns the list as it would be in dns.lists. There its codes have points and words.
func (l *List) meaning() *List { return &List{Codes: l.meanings} }

// Homes is the zone that has only the ranges of homes and other end users in a list, if it has one.
func (l *List) Homes() string {
	if slices.ContainsFunc(l.meanings, func(c Code) bool { return c.policy }) {
		return homes
	}
	return ""
}

const homes = "pbl.spamhaus.org"

// An Opinion is what a list by which the mail server refuses says of a source.
type Opinion struct {
	Codes   []netip.Addr // none: it does not name the source
	Home    bool         // it names a range of homes and other end users, see List.policy
	Words   string       // what the codes mean, if that is known
	Unknown string       // why there is no answer
}

// AskOne asks one list about a source, and no other one. All guards of the list hold: its tests, its budget, and that a list which names the
// senders of accepted mail is suspended. known says that mail of the source was accepted before.
func (e *Engine) AskOne(ctx context.Context, name string, a netip.Addr, known bool) Opinion {
	a = a.Unmap().WithZone("")
	ctx, cancel := context.WithTimeout(ctx, e.o.Timeout)
	defer cancel()
	for _, z := range *e.zones.Load() {
		if z.Zone != name {
			continue
		}
		if !e.askable(a) {
			return Opinion{Unknown: "no list can have this address"}
		}
		o := z.about(ctx, a)
		switch {
		case o.err != nil:
			return Opinion{Unknown: o.err.Words()}
		case o.reason != "":
			return Opinion{Unknown: o.reason}
		}
		op := Opinion{Codes: o.codes, Home: z.meaning().policy(o.codes)}
		_, op.Words = z.meaning().Points(o.codes)
		if known && len(o.codes) > 0 {
			if reason, hint := z.tally(mark{known: true, yes: true}); reason != "" {
				z.suspend(-1, reason, hint, breakerOut)
				return Opinion{Unknown: reason}
			}
		}
		return op
	}
	return Opinion{Unknown: "the list is not asked"}
}

// Has reports whether the engine asks the list of a zone.
func (e *Engine) Has(name string) bool {
	return slices.ContainsFunc(*e.zones.Load(), func(z *zone) bool { return z.Zone == name })
}

// Accepted notes that the mail server took a message. So none of the lists by which it refuses names the source.
func (e *Engine) Accepted() {
	for _, z := range *e.zones.Load() {
		_, _ = z.tally(mark{known: true})
	}
}

// controls is how many addresses of the internet a list may name in a row. The ranges of homes are less than half of it, so a good list
// names so many by chance once in 100,000 tests.
const controls = 16

// proper tests a list that the mail server was seen to use. The other tests ask about 127/8 only, which a list may answer rightly while it
// names everybody else. And a list that an mxshield publishes confirms nothing.
func (z *zone) proper(ctx context.Context) (reason, hint string) {
	if !z.refuses {
		return "", ""
	}
	if z.e.o.Published != "" && z.meanings == nil && z.txt(ctx, testListed) == z.e.o.Published {
		return "it is the list of an mxshield: blocks would confirm each other", "nothing is to be done: the hosts of a cluster tell each other of blocks"
	}
	for range controls {
		o := z.query(ctx, randomAddr(), true)
		switch {
		case o.err != nil:
			return "it could not be tested: " + o.err.Words(), z.silence(o.err)
		case o.reason != "":
			return o.reason, o.hint
		case o.clean:
			return "", ""
		}
	}
	return fmt.Sprintf("it lists %d random addresses of the internet", controls), z.everybodyHint()
}

// randomAddr returns an address that a host of the internet may have.
func randomAddr() netip.Addr {
	for {
		var b [4]byte
		binary.BigEndian.PutUint32(b[:], rand.Uint32())
		if a := netip.AddrFrom4(b); b[0] < 224 && b[0] != 0 && a.IsGlobalUnicast() && !a.IsPrivate() && !cgnat.Contains(a) {
			return a
		}
	}
}
