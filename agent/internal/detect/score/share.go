package score

import (
	"encoding/binary"
	"fmt"

	"github.com/mxshield/mxshield/agent/internal/lib/sketch"
)

// When a source brings so much of the mail that a block would hurt, see greatShare.
const (
	shareLeast      = 20 // messages below which a share means nothing
	shareSpread     = 3  // hours with mail that a share of less than a half needs
	shareRecipients = 6  // a source that reaches fewer may have written to a mailbox of its own
	shareAlone      = 32 // ... unless others bring less than one message in so many: then it is a load balancer

	shareHours  = 25 // the present hour and the 24 before it
	sharePlaces = 64 // sources counted per hour
)

// share counts which sources brought the accepted mail of the last day, hour by hour.
type share struct {
	keys    keys
	hours   [shareHours]shareHour // a ring
	changed [shareHours]bool
	edits   uint64   // changes so far
	last    struct { // the last answer of brought, and what it holds for
		key    key
		edits  uint64
		hour   uint32
		answer mailShare
	}
}

type shareHour struct {
	hour  uint32 // since 1970, 0: never used
	total uint32 // messages
	by    *sketch.Top[key, struct{}]
}

func newShareHour(hour uint32) shareHour {
	return shareHour{hour: hour, by: sketch.NewTop[key, struct{}](sharePlaces)}
}

// add counts n messages of k at the time at. What is older than a day is not counted.
func (s *share) add(k key, n uint32, at, now uint32) {
	hour := at / 3600
	if hour+shareHours <= now/3600 {
		return
	}
	h := &s.hours[hour%shareHours]
	if h.hour != hour || h.by == nil {
		if h.hour > hour && h.hour <= (now+clockSlack)/3600 {
			return // a later hour has this place
		}
		*h = newShareHour(hour)
	}
	s.changed[hour%shareHours] = true
	s.edits++
	h.total += n
	h.by.Add(k, float64(n))
}

// takeBack takes back a message that was counted at the time at or just before.
func (s *share) takeBack(k key, at, now uint32) {
	hour := at / 3600
	h := &s.hours[hour%shareHours]
	if hour+shareHours <= now/3600 || h.hour != hour || !h.by.Remove(k, 1) {
		return // it was counted in the hour before, or the source has lost its place
	}
	h.total--
	s.changed[hour%shareHours] = true
	s.edits++
}

// mailShare is what a source brought of the accepted mail of the last day, in messages.
type mailShare struct {
	mine, total uint32
	hours       int // with mail of the source
}

func (s *share) brought(k key, now uint32) mailShare {
	hour := now / 3600
	if m := &s.last; m.edits == s.edits && m.key == k && m.hour == hour && m.answer.total > 0 {
		return m.answer
	}
	var v mailShare
	for i := range s.hours {
		h := &s.hours[i]
		if h.hour+shareHours <= hour || h.hour > (now+clockSlack)/3600 {
			continue
		}
		v.total += h.total
		if c := h.by.Get(k); c != nil {
			v.mine += uint32(c.Weight)
			v.hours++
		}
	}
	s.last.key, s.last.edits, s.last.hour, s.last.answer = k, s.edits, hour, v
	return v
}

// great says whether a block of the source would stop much of the mail.
func (v mailShare) great() bool {
	return v.mine >= shareLeast && (v.mine >= v.total-v.mine || v.hours >= shareSpread && uint64(v.mine)*10 >= uint64(v.total))
}

// greatShare says whether a block of a source would stop much mail of others, and not only what somebody sends to a mailbox of his own.
func (x *site) greatShare(k key, at uint32) bool {
	v := x.share.brought(k, at)
	if !v.great() || uint64(v.total-v.mine)*shareAlone < uint64(v.total) {
		return v.great()
	}
	c := x.crowds.of(k)
	return c == nil || c.count(crowdRecipient) >= shareRecipients
}

// percent goes in steps of five, so that what is shown does not change with every message.
func (v mailShare) percent() int {
	if v.total == 0 {
		return 0
	}
	return int(uint64(v.mine) * 20 / uint64(v.total) * 5)
}

func (v mailShare) words() string {
	return fmt.Sprintf("it brought %d%% or more of the mail accepted in the last 24 h (a load balancer, NAT or filtering service in front of this host?); if the logged address is not the client's, no block can work: turn on the PROXY protocol or shield the host in front", v.percent())
}

// A stored hour: version (1), the configured IPv6 prefix length (1), hour, total (4 each), then per source its key (16) and number of
// messages (4). Little endian. Its key is 0xff, 'h' and the place in the ring.
const (
	shareName    = 'h'
	shareVersion = 1
)

func (s *share) save(fn func(key, val []byte)) {
	for i := range s.changed {
		if !s.changed[i] {
			continue
		}
		s.changed[i] = false
		h, le := &s.hours[i], binary.LittleEndian
		b := append(make([]byte, 0, 10+20*sharePlaces), shareVersion, byte(s.keys.bits6))
		b = le.AppendUint32(b, h.hour)
		b = le.AppendUint32(b, h.total)
		for _, c := range h.by.Counters() {
			b = le.AppendUint64(b, c.Key.hi)
			b = le.AppendUint64(b, c.Key.lo)
			b = le.AppendUint32(b, uint32(c.Weight))
		}
		fn([]byte{special, shareName, byte(i)}, b)
	}
}

func (s *share) load(i byte, b []byte) error {
	if i >= shareHours || len(b) < 10 || b[0] != shareVersion || (len(b)-10)%20 != 0 || len(b) > 10+20*sharePlaces {
		return fmt.Errorf("%w: an hour of accepted mail", errRecord)
	}
	if int(b[1]) != s.keys.bits6 {
		return fmt.Errorf("%w: an hour of accepted mail by IPv6 prefixes of %d bits, configured are %d", errRecord, b[1], s.keys.bits6)
	}
	le := binary.LittleEndian
	h := newShareHour(le.Uint32(b[2:]))
	h.total = le.Uint32(b[6:])
	sum := uint64(0)
	for b = b[10:]; len(b) > 0; b = b[20:] {
		k, n := key{le.Uint64(b), le.Uint64(b[8:])}, le.Uint32(b[16:])
		if n == 0 || !s.keys.has(k) || h.by.Get(k) != nil {
			return fmt.Errorf("%w: an hour of accepted mail names no source", errRecord)
		}
		h.by.Add(k, float64(n))
		sum += uint64(n)
	}
	if h.hour%shareHours != uint32(i) || sum != uint64(h.total) {
		return fmt.Errorf("%w: an hour of accepted mail does not add up", errRecord)
	}
	s.hours[i] = h
	s.changed[i] = false
	s.edits++
	return nil
}
