package maillog

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"sort"
)

// This file writes what a Parser remembers, and reads it again after a restart. All numbers are little endian:
//
//	"mxq" and the version (4), a check of the seed (8), number of entries (4)
//	entries           table by table, the oldest first: key (8), address (16), seconds since 1970 (8), flags (1)
//
// and then four lists, each behind its length (4):
//
//	failed logins     of the older sources: address (16), last counted (8), owed (2 per reporter), and per reporter but the server user (8),
//	                  last told (8), database (4)
//	failed logins     of the younger sources
//	refusals of Exim  sum (8), seconds since 1970 (8)
//	logs              length of the name (2), name, kind (1), submission (1), reporter (1), database (4), user (8), address (16)
//
// The flags of an entry are 1 for submission, 64 for single, 128 for noTraps, and twice the number of the table, see tables.
// Release 0.1.0 wrote the same.
const (
	pendingMagic = "mxq\x05"
	pendingQuiet = 0x80
	pendingAlone = 0x40
	pendingFlags = pendingQuiet | pendingAlone
	pendingHead  = len(pendingMagic) + 8 + 4
	pendingEntry = 8 + 16 + 8 + 1
)

const (
	loginBytes  = 16 + 8 + 2*int(numReporters) + (int(numReporters)-1)*(8+8+4)
	twiceBytes  = 16
	streamBytes = 3 + 4 + 8 + 16
	maxName     = 4096
)

// transitStored is for how many seconds a message on its way is worth storing. Sendmail and Courier do not say when it
// has reached all of its recipients. So half an hour of a busy server's messages would be megabytes, written every
// second.
const transitStored = 60

var errPending = errors.New("not a table of pending queue ids")

// tables have their numbers in the flags of an entry: never change the order.
func (p *Parser) tables() [6]*pending {
	return [...]*pending{&p.postfix.accepted, &p.opensmtpd.sessions, &p.sendmail.refused, &p.transit.pending, &p.exim.copies, &p.formats.sessions}
}

// Pending returns what later lines may refer to. Store it together with the positions in the logs. It holds accepted
// recipients whose message has not come yet, open sessions of OpenSMTPD, recipients refused by Sendmail, messages of the
// last minute that are on their way, failed logins and refusals that have counted, and the last line of each log. What is
// too old is left out. A busy server has a few dozen of the first, with 33 bytes each. Sessions that never send a message
// stay for PendingAge.
func (p *Parser) Pending() []byte {
	b := make([]byte, pendingHead, 1024)
	copy(b, pendingMagic)
	binary.LittleEndian.PutUint64(b[4:], p.seedCheck())
	count := uint32(0)
	for n, t := range p.tables() {
		for i := range t.ring {
			w := &t.ring[(t.head+i)%len(t.ring)]
			if w.key == 0 || t.last-w.at > t.age || t == &p.transit.pending && t.last-w.at > transitStored || w.from == ByProgram {
				continue
			}
			b = binary.LittleEndian.AppendUint64(b, w.key)
			b = append(b, w.addr[:]...)
			b = binary.LittleEndian.AppendUint64(b, uint64(w.at))
			flags := byte(n) << 1
			if w.submission {
				flags |= 1
			}
			if w.noTraps {
				flags |= pendingQuiet
			}
			if w.single {
				flags |= pendingAlone
			}
			b = append(b, flags)
			count++
		}
	}
	binary.LittleEndian.PutUint32(b[12:], count)
	return p.appendState(b)
}

// Restore replaces what the Parser remembers by what Pending returned. Bytes that are damaged or from another seed are an
// error and change nothing. Without them, messages that were under way bring no credit, open sessions give no events, and
// a failed login of the last minutes may count twice.
func (p *Parser) Restore(b []byte) error {
	if len(b) < pendingHead {
		return errPending
	}
	tables := p.tables()
	if string(b[:4]) != pendingMagic {
		return errPending
	}
	if binary.LittleEndian.Uint64(b[4:]) != p.seedCheck() {
		return fmt.Errorf("%w of this host: the seed is another", errPending)
	}
	n := uint64(binary.LittleEndian.Uint32(b[12:]))
	b = b[pendingHead:]
	size := n * uint64(pendingEntry)
	if uint64(len(b)) < size {
		return fmt.Errorf("%w: %d bytes for %d entries", errPending, len(b), n)
	}
	more, ok := readState(b[size:])
	if !ok {
		return fmt.Errorf("%w: damaged behind its entries", errPending)
	}
	b = b[:size]
	var sizes [len(tables)]int
	for e := b; len(e) > 0; e = e[pendingEntry:] {
		a, table := netip.AddrFrom16([16]byte(e[8:24])).Unmap(), e[32]&^pendingFlags>>1
		if binary.LittleEndian.Uint64(e) == 0 || a.IsUnspecified() || int(table) >= len(tables) || int64(binary.LittleEndian.Uint64(e[24:])) < 0 {
			return fmt.Errorf("%w: impossible entry", errPending)
		}
		sizes[table]++
	}
	for _, t := range tables {
		clear(t.ring)
		clear(t.index)
		t.head, t.live, t.last = 0, 0, 0
	}
	for e := b; len(e) > 0; e = e[pendingEntry:] {
		i := e[32] &^ pendingFlags >> 1
		if sizes[i]--; sizes[i] >= tables[i].max { // a smaller table than the one that was saved: the newest stay
			continue
		}
		w := tables[i].add(binary.LittleEndian.Uint64(e), netip.AddrFrom16([16]byte(e[8:24])), int64(binary.LittleEndian.Uint64(e[24:])), e[32]&1 == 1)
		w.noTraps, w.single = e[32]&pendingQuiet != 0, e[32]&pendingAlone != 0
	}
	p.restoreState(&more)
	return nil
}

func (p *Parser) seedCheck() uint64 { return stir(p.seed + 0x6d787368) }

// state is the four lists behind the entries.
type state struct {
	logins  logins
	twice   twice
	streams map[string]stream
}

func (p *Parser) appendState(b []byte) []byte {
	le := binary.LittleEndian
	var start, n int
	for _, old := range []bool{true, false} {
		start, n = len(b), 0
		b = le.AppendUint32(b, 0)
		p.logins.each(old, func(addr [16]byte, l *login) {
			b = le.AppendUint64(append(b, addr[:]...), uint64(l.at))
			for _, o := range l.owed {
				b = le.AppendUint16(b, o)
			}
			for _, s := range l.said {
				b = le.AppendUint32(le.AppendUint64(le.AppendUint64(b, s.user), uint64(s.at)), s.database)
			}
			n++
		})
		le.PutUint32(b[start:], uint32(n))
	}

	start, n = len(b), 0
	b = le.AppendUint32(b, 0)
	for i := range p.exim.twice.sum {
		if j := (p.exim.twice.next + i) % len(p.exim.twice.sum); p.exim.twice.sum[j] != 0 { // the oldest first
			b = le.AppendUint64(le.AppendUint64(b, p.exim.twice.sum[j]), uint64(p.exim.twice.at[j]))
			n++
		}
	}
	le.PutUint32(b[start:], uint32(n))

	start, n = len(b), 0
	b = le.AppendUint32(b, 0)
	names := make([]string, 0, len(p.streams.byName))
	for name := range p.streams.byName {
		names = append(names, name)
	}
	sort.Strings(names)
	for _, name := range names {
		if s := p.streams.byName[name]; s.last.Kind != None && s.last.Kind < Written && len(name) <= maxName { // 0.1.0 refuses a state with later kinds
			b = appendStream(b, name, s)
			n++
		}
	}
	none := stream{last: Event{Kind: Connect, Source: netip.IPv6LinkLocalAllNodes()}}
	for _, name := range p.writerLogs() {
		if n < maxStreams {
			b = appendStream(b, name, &none)
			n++
		}
	}
	le.PutUint32(b[start:], uint32(n))
	return b
}

func appendStream(b []byte, name string, s *stream) []byte {
	le := binary.LittleEndian
	b = append(le.AppendUint16(b, uint16(len(name))), name...)
	sub := byte(0)
	if s.last.Submission {
		sub = 1
	}
	b = append(b, byte(s.last.Kind), sub, byte(s.login.by))
	b = le.AppendUint64(le.AppendUint32(b, s.login.database), s.last.User)
	a := s.last.Source.As16()
	return append(b, a[:]...)
}

// readState is false for what appendState cannot have made.
func readState(b []byte) (s state, ok bool) {
	for _, old := range []bool{true, false} {
		if b, ok = s.readLogins(b, old); !ok {
			return s, false
		}
	}
	if b, ok = s.readTwice(b); !ok {
		return s, false
	}
	b, ok = s.readStreams(b)
	return s, ok && len(b) == 0
}

// listLength reads the length of a list of at most most entries, each at least size bytes long.
func listLength(b []byte, most, size int) (n int, rest []byte, ok bool) {
	if len(b) < 4 {
		return 0, nil, false
	}
	n, rest = int(binary.LittleEndian.Uint32(b)), b[4:]
	return n, rest, n <= most && int64(n)*int64(size) <= int64(len(rest))
}

func (s *state) readLogins(b []byte, old bool) (rest []byte, ok bool) {
	le := binary.LittleEndian
	n, b, ok := listLength(b, loginSources, loginBytes)
	if !ok {
		return nil, false
	}
	for ; n > 0; n, b = n-1, b[loginBytes:] {
		addr, l, c := [16]byte(b), login{at: int64(le.Uint64(b[16:]))}, b[24:]
		for i := range l.owed {
			l.owed[i], c = le.Uint16(c), c[2:]
		}
		for i := range l.said {
			l.said[i], c = saidLogin{le.Uint64(c), int64(le.Uint64(c[8:])), le.Uint32(c[16:])}, c[20:]
			if l.said[i].at < 0 {
				return nil, false
			}
		}
		if addr == [16]byte{} || l.at < 0 {
			return nil, false
		}
		s.logins.restore(old, addr, l)
	}
	return b, true
}

func (s *state) readTwice(b []byte) (rest []byte, ok bool) {
	le := binary.LittleEndian
	n, b, ok := listLength(b, len(s.twice.sum), twiceBytes)
	if !ok {
		return nil, false
	}
	for i := 0; i < n; i, b = i+1, b[twiceBytes:] {
		s.twice.sum[i], s.twice.at[i] = le.Uint64(b), int64(le.Uint64(b[8:]))
		if s.twice.sum[i] == 0 || s.twice.at[i] < 0 {
			return nil, false
		}
	}
	s.twice.next = n % len(s.twice.sum)
	return b, true
}

func (s *state) readStreams(b []byte) (rest []byte, ok bool) {
	le := binary.LittleEndian
	n, b, ok := listLength(b, maxStreams, 2+streamBytes)
	if !ok {
		return nil, false
	}
	s.streams = map[string]stream{}
	for ; n > 0; n-- {
		if len(b) < 2 || len(b) < 2+int(le.Uint16(b))+streamBytes || le.Uint16(b) > maxName {
			return nil, false
		}
		name := string(b[2 : 2+le.Uint16(b)])
		b = b[2+len(name):]
		st := stream{login: report{reporter(b[2]), le.Uint32(b[3:])}}
		st.last = Event{Kind: Kind(b[0]), Submission: b[1] == 1, User: le.Uint64(b[7:]), Source: (&waiting{addr: [16]byte(b[15:])}).source(), Count: 1}
		if st.last.Kind == None || st.last.Kind >= NumKinds || b[1] > 1 || st.login.by >= numReporters || st.last.Source.IsUnspecified() {
			return nil, false
		}
		s.streams[name] = st
		b = b[streamBytes:]
	}
	return b, true
}

func (p *Parser) restoreState(s *state) {
	p.logins = s.logins
	p.exim.twice = s.twice
	clear(p.streams.byName)
	p.streams.now = &p.streams.only
	for name, st := range s.streams {
		if p.restoreWriters(name) {
			continue
		}
		added := p.streams.add(name, p.seed)
		st.id = added.id
		*added = st
	}
}
