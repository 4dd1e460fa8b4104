package replica

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"flag"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/mxshield/mxshield/agent/block"
)

var update = flag.Bool("update", false, "rewrite testdata")

func mustPrefix(s string) netip.Prefix { return netip.MustParsePrefix(s) }

// sampleEntries returns entries that cover every form of record on the wire.
func sampleEntries() []block.Entry {
	at := simStart.Add(1234 * time.Millisecond)
	e := func(seq uint64, p string, k block.Kind, c block.Cause, life time.Duration, hits uint32) block.Entry {
		e := block.Entry{
			Origin: "mx1",
			Epoch:  0x1a20320a2001234,
			Seq:    seq,
			Prefix: mustPrefix(p),
			Kind:   k,
			Cause:  c,
			Stamp:  block.StampAt(at) + block.Stamp(seq),
			Since:  at.Truncate(time.Second),
			Hits:   hits,
		}
		if k == block.Block {
			e.Scope = c.Scope()
		}
		if life > 0 {
			e.Until = at.Truncate(time.Second).Add(life)
		}
		return e
	}
	return []block.Entry{
		e(1, "198.51.100.7/32", block.Block, block.Dictionary, 72*time.Hour, 12),
		e(2, "2001:db8:1:2::/64", block.Block, block.AuthBrute, 168*time.Hour, 70_000),
		e(3, "198.51.100.0/24", block.Block, block.Manual, 0, 0),
		e(9, "2001:db8::/32", block.Clear, block.NoCause, 30*24*time.Hour, 0),
		e(10, "2001:db8::1/128", block.Allow, block.Manual, 0, 0),
		e(300, "203.0.113.4/30", block.Disallow, block.NoCause, 0, 0),
		{Origin: "mx1", Epoch: 0x1a20320a2001234, Seq: 301, Kind: block.OriginClear, Target: "mx9", Stamp: block.StampAt(at.Add(-time.Hour)), Since: at.Truncate(time.Second)},
	}
}

func recordsMessage(list []block.Entry) []byte {
	b := appendString(appendHeader(nil, kindRecords), list[0].Origin)
	b = binary.BigEndian.AppendUint64(b, list[0].Epoch)
	b = binary.AppendUvarint(binary.AppendUvarint(b, unixMillis(simStart)), list[len(list)-1].Seq)
	w := recordWriter{buf: b}
	w.start(list[0].Seq-1, list[0].Stamp)
	for i := range list {
		if !w.add(&list[i], MaxDatagram) {
			panic("too long")
		}
	}
	return w.buf
}

// recordingNet is a Net that records the messages that are sent.
type recordingNet struct {
	peers      []string
	msgs       [][]byte
	recipients []string
}

func (c *recordingNet) Peers() []string { return c.peers }
func (c *recordingNet) Send(to string, msg []byte) bool {
	c.msgs = append(c.msgs, msg)
	c.recipients = append(c.recipients, to)
	return true
}
func (c *recordingNet) Stream(to string, msg []byte) bool { return c.Send(to, msg) }
func (c *recordingNet) WireVersion(string) uint32         { return WireVersion }
func (c *recordingNet) Behind() time.Duration             { return 0 }

// newStandaloneNode returns a node that is connected to a recordingNet instead of a simulated cluster.
func newStandaloneNode(t testing.TB, name string, clock *time.Time, o Options) (*Node, *recordingNet) {
	c := &recordingNet{peers: []string{"mx8", "mx9"}}
	o.Node, o.Net, o.Rand = name, c, rand.New(rand.NewPCG(1, 2))
	o.Clock = func() time.Time { return *clock }
	if o.Table == nil {
		o.Table = block.New(block.Options{Origin: name})
	}
	n, err := New(o)
	if err != nil {
		t.Fatal(err)
	}
	return n, c
}

// goldenMessages returns one message of each kind, encoded in protocol version 1.
func goldenMessages(t testing.TB) map[string][]byte {
	m := map[string][]byte{"records": recordsMessage(sampleEntries())}
	now := simStart.Add(1500 * time.Millisecond)
	n, c := newStandaloneNode(t, "mx2", &now, Options{Wire: 1})
	n.Receive("mx1", m["records"])
	m["digest"] = n.Digest()
	encodePull := func(spans rangeSet) []byte {
		b := appendString(binary.AppendUvarint(appendHeader(nil, kindPull), 77), "mx1")
		b = binary.BigEndian.AppendUint64(b, sampleEntries()[0].Epoch)
		return appendRanges(binary.AppendUvarint(b, maxChunkSize), spans)
	}
	m["pull"] = encodePull(rangeSet{{1, 9}, {300, 400}})
	n.Receive("mx3", m["pull"])
	m["reply"] = c.msgs[len(c.msgs)-1]
	n.mu.Lock()
	n.sendHello("mx3", now)
	m["hello"] = n.outbox[0].msg
	n.outbox = nil
	n.mu.Unlock()
	n.ShareEvidence(mustPrefix("198.51.100.7/32"), 45, 0)
	n.ShareEvidence(mustPrefix("2001:db8:1:2::/64"), 60, 3)
	c.msgs = nil
	n.Flush(now)
	m["evidence"] = c.msgs[0]
	m["bundle"] = bundlePackets([][]byte{m["records"], m["hello"]})[0]
	return m
}

func TestVersion1EncodingIsStable(t *testing.T) {
	const path = "testdata/wire1.txt"
	m := goldenMessages(t)
	var b strings.Builder
	for _, k := range sortedKeys(m) {
		fmt.Fprintf(&b, "%s %s\n", k, hex.EncodeToString(m[k]))
	}
	if *update {
		if err := os.WriteFile(path, []byte(b.String()), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	want, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if b.String() != string(want) {
		t.Errorf("the version 1 encoding is\n%s, want\n%s", b.String(), want)
	}
}

func TestRecordsRoundTrip(t *testing.T) {
	want := sampleEntries()
	kind, r, err := parseHeader(recordsMessage(want), WireVersion)
	if err != nil || kind != kindRecords {
		t.Fatal(kind, err)
	}
	origin := r.readName()
	epoch := r.readUint64()
	at := r.readTime()
	top := r.readUvarint()
	decoded := r.readRecords(origin, epoch, nil)
	got := decoded.entries
	unknown := decoded.unsupportedSeqs
	if r.failed || len(unknown) > 0 || origin != "mx1" || !at.Equal(simStart) || top != 301 {
		t.Fatal(r.failed, unknown, origin, at, top)
	}
	if a, b := formatEntries(got), formatEntries(want); a != b {
		t.Errorf("%s became %s", b, a)
	}
}

// The limit of 25 bytes per block includes all headers.
func TestBlockTakesAtMost25BytesOnTheWire(t *testing.T) {
	for name, prefix := range map[string]func(i int) netip.Prefix{
		"IPv4": func(i int) netip.Prefix {
			return netip.PrefixFrom(netip.AddrFrom4([4]byte{198, byte(18 + i>>16), byte(i >> 8), byte(i)}), 32)
		},
		"IPv6 /64": func(i int) netip.Prefix {
			return netip.PrefixFrom(netip.AddrFrom16([16]byte{0x20, 1, 0xd, 0xb8, 0, 0, byte(i >> 8), byte(i)}), 64)
		},
	} {
		now := simStart
		n, c := newStandaloneNode(t, "mx2.example.org", &now, Options{})
		for i := range 20_000 {
			now = now.Add(7 * time.Millisecond)
			if _, err := n.table.Apply(block.Entry{Prefix: prefix(i), Kind: block.Block, Cause: block.AuthBrute, Scope: block.ScopeAll, Until: now.Add(72 * time.Hour), Hits: uint32(i % 300), Grounds: typicalSummary}, now); err != nil {
				t.Fatal(err)
			}
		}
		n.Flush(now)
		total := 0
		for i, m := range c.msgs {
			if c.recipients[i] == "mx8" {
				total += len(m)
			}
		}
		per := float64(total) / 20_000
		t.Logf("%s: %.1f bytes per block", name, per)
		if per > 25 {
			t.Errorf("%s: %.1f bytes per block, want at most 25", name, per)
		}
	}
}

// Messages and records of later versions are counted and skipped, and the records around them are still decoded. A
// skipped record is neither requested again nor claimed in replies.
func TestUnknownMessagesAndRecordsAreSkipped(t *testing.T) {
	now := simStart.Add(2 * time.Second)
	n, c := newStandaloneNode(t, "mx2", &now, Options{})
	msg := recordsMessage(sampleEntries()[:3])
	later := slices.Clone(msg)
	later[0] = WireVersion + 1
	n.Receive("mx1", later)
	kind := slices.Clone(msg)
	kind[1] = 99
	n.Receive("mx1", kind)
	if s := n.Stats(); s.UnknownVersion != 1 || s.UnknownKind != 1 || s.Merged != 0 {
		t.Errorf("%+v", s)
	}
	// Between two valid records, insert one of kind 7 and one with an unknown flag. The last record also has an extra
	// trailing field.
	list := sampleEntries()[:2]
	b := appendString(appendHeader(nil, kindRecords), "mx1")
	b = binary.BigEndian.AppendUint64(b, list[0].Epoch)
	b = binary.AppendUvarint(binary.AppendUvarint(b, unixMillis(simStart)), 5)
	w := recordWriter{buf: b}
	w.start(0, list[0].Stamp)
	w.add(&list[0], MaxDatagram)
	w.buf = append(w.buf, 6, 1, 0, 5, 7, 0xaa, 0xbb)
	w.buf = append(w.buf, 5, 1, 0, 6, 0x81, 0xcc)
	list[1].Seq, list[1].Stamp = 4, w.prevTimestamp+4
	w.prevSeq += 2
	at := len(w.buf)
	w.add(&list[1], MaxDatagram)
	w.buf = append(w.buf, 0xdd)
	w.buf[at]++
	n.Receive("mx1", w.buf)
	if s := n.Stats(); s.UnknownRecords != 2 || s.Merged != 2 || s.Malformed != 0 {
		t.Errorf("%+v", s)
	}
	l := n.logs[logKey{"mx1", list[0].Epoch}]
	if !slices.Equal(l.known, rangeSet{{1, 1}, {4, 4}}) || !slices.Equal(l.skipped, rangeSet{{2, 3}}) {
		t.Errorf("known %v, skipped %v", l.known, l.skipped)
	}
	n.Receive("mx3", goldenMessages(t)["pull"])
	_, r, _ := parseHeader(c.msgs[len(c.msgs)-1], WireVersion)
	r.readUvarint()
	r.readName()
	r.readUint64()
	r.readTime()
	r.readKnownByEpoch()
	if got := r.readRanges(); !slices.Equal(got, rangeSet{{1, 1}, {4, 4}}) {
		t.Errorf("the reply claims to be complete for %v", got)
	}
	// The signature field is ignored.
	signed := append([]byte{WireVersion, kindRecords, 64}, bytes.Repeat([]byte{1}, 64)...)
	signed = append(signed, recordsMessage(sampleEntries()[3:4])[3:]...)
	n.Receive("mx1", signed)
	if s := n.Stats(); s.Merged != 3 {
		t.Errorf("signed: %+v", s)
	}
}

func TestRangeSetMatchesMapModel(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		draw := func(name string) (s rangeSet, m map[uint64]bool) {
			m = map[uint64]bool{}
			for range rapid.IntRange(0, 20).Draw(t, name) {
				from := rapid.Uint64Range(1, 60).Draw(t, "from")
				to := from + rapid.Uint64Range(0, 8).Draw(t, "length")
				s = s.add(from, to)
				for ; from <= to; from++ {
					m[from] = true
				}
			}
			return s, m
		}
		is := func(what string, s rangeSet, want func(uint64) bool) {
			t.Helper()
			last := uint64(0)
			for i, a := range s {
				if a.from > a.to || i > 0 && a.from <= last+1 {
					t.Fatalf("%s: %v", what, s)
				}
				last = a.to
			}
			count := uint64(0)
			for n := uint64(1); n < 80; n++ {
				if s.contains(n) != want(n) {
					t.Fatalf("%s: %v, has %d: %v", what, s, n, s.contains(n))
				}
				if want(n) {
					count++
				}
			}
			if s.count() != count {
				t.Fatalf("%s: %v counts %d", what, s, s.count())
			}
		}
		a, am := draw("a")
		b, bm := draw("b")
		limit := rapid.Uint64Range(0, 70).Draw(t, "limit")
		is("a", a, func(n uint64) bool { return am[n] })
		is("minus", a.minus(b), func(n uint64) bool { return am[n] && !bm[n] })
		is("and", a.intersect(b), func(n uint64) bool { return am[n] && bm[n] })
		is("upto", a.upTo(limit), func(n uint64) bool { return am[n] && n <= limit })
		r := &reader{buf: appendRanges(nil, a)}
		if got := r.readRanges(); r.failed || !slices.Equal(got, a) || len(r.buf) > 0 {
			t.Fatalf("%v became %v", a, got)
		}
	})
}

// FuzzReceive checks that no input causes a panic, and that only well-formed entries are merged and only valid messages
// are sent.
func FuzzReceive(f *testing.F) {
	for _, m := range goldenMessages(f) {
		f.Add(m, m)
	}
	onList := sampleEntries()[:2]
	for i := range onList {
		onList[i].List, onList[i].Epoch = uint16(i+1), block.ListEpoch(onList[i].Epoch)
	}
	f.Add(recordsMessage(onList), recordsMessage(sampleEntries()))
	withSummary := sampleEntries()[:2]
	withSummary[1].Grounds = typicalSummary
	summaryRequest := appendRanges(binary.BigEndian.AppendUint64(appendString(appendHeader(nil, kindSummaryRequest), "mx1"), withSummary[0].Epoch), rangeSet{{1, 2}})
	summaryReply := appendRanges(binary.BigEndian.AppendUint64(appendString(appendHeader(nil, kindSummaryReply), "mx1"), withSummary[0].Epoch), rangeSet{{1, 2}})
	w := recordWriter{buf: summaryReply}
	w.start(0, withSummary[0].Stamp)
	w.add(&withSummary[1], MaxDatagram)
	f.Add(recordsMessage(withSummary), summaryRequest)
	f.Add(recordsMessage(sampleEntries()[:2]), w.buf)
	sums := checksums{flags: checksumsRepair, at: simStart, sums: []uint64{1, 2}}
	f.Add(encodeRepair(sampleEntries())[0], sums.encode())
	f.Add([]byte{1, 1, 0}, encodeKnownSenders([]netip.Addr{netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("2001:db8::")}))
	f.Fuzz(func(t *testing.T, a, b []byte) {
		now := simStart.Add(2 * time.Second)
		n, c := newStandaloneNode(t, "mx2", &now, Options{Accepted: func(netip.Prefix) MailVolume { return MuchMail }, HeardKnown: func([]netip.Addr) {}})
		for range 3 {
			n.Receive("mx1", a)
			n.Receive("mx3", b)
			now = now.Add(time.Second)
			n.Tick(now)
			n.Flush(now)
		}
		for _, e := range entriesOf(n.table) {
			if e.Origin == "" || e.Automatic() && e.Until.After(e.Stamp.Time().Add(block.MaxAutomatic+time.Second)) {
				t.Fatalf("%+v", e)
			}
			if e.Kind != block.OriginClear && e.Prefix != e.Prefix.Masked() {
				t.Fatalf("%+v", e)
			}
		}
		for i, m := range c.msgs {
			if _, _, err := parseHeader(m, WireVersion); err != nil || len(m) > MaxMessage {
				t.Fatalf("message %d to %s: %v", i, c.recipients[i], err)
			}
		}
		for _, l := range n.logs {
			if len(l.known) > maxRanges || len(l.skipped) > maxRanges {
				t.Fatalf("%d and %d spans", len(l.known), len(l.skipped))
			}
		}
	})
}

// FuzzState checks that a corrupted saved state does not cause a panic.
func FuzzState(f *testing.F) {
	now := simStart
	n, _ := newStandaloneNode(f, "mx2", &now, Options{})
	n.Receive("mx1", recordsMessage(sampleEntries()))
	n.Suspend("mx7")
	f.Add(n.State())
	f.Fuzz(func(t *testing.T, b []byte) {
		n, err := New(Options{
			Node:  "mx2",
			Net:   &recordingNet{},
			Rand:  rand.New(rand.NewPCG(1, 1)),
			Clock: func() time.Time { return simStart },
			Table: block.New(block.Options{Origin: "mx2"}),
			State: b,
		})
		if err != nil {
			return
		}
		n.Tick(simStart)
		n.State()
	})
}
