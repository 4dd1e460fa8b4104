package score

import (
	"encoding/binary"
	"fmt"

	"github.com/mxshield/mxshield/agent/internal/lib/sketch"
)

// These constants define when a source delivers so much of the mail that it is exempt from blocks. See isMajorSender.
const (
	minMajorMessages   = 20 // messages required before a source's share counts
	minMajorHours      = 3  // hours with mail required if the share is below one half
	minMajorRecipients = 6  // a source with fewer recipients may be sending to its own mailbox
	loadBalancerRatio  = 32 // if others send under 1/32 of all mail, the source is a load balancer

	volumeHours       = 25 // the current hour and the 24 before it
	maxSourcesPerHour = 64 // sources tracked per hour
)

// mailVolume counts the accepted messages of the last day by source and hour.
type mailVolume struct {
	keys     keyCodec
	hours    [volumeHours]hourlyVolume // ring buffer indexed by hour
	dirty    [volumeHours]bool
	revision uint64   // incremented on every change, to invalidate cached
	cached   struct { // the last result of shareOf, and the inputs for which it is valid
		key      key
		revision uint64
		hour     uint32
		share    mailShare
	}
}

type hourlyVolume struct {
	hour     uint32 // hours since the Unix epoch; 0 if unused
	total    uint32 // messages accepted from all sources
	bySource *sketch.Top[key, struct{}]
}

func newHourlyVolume(hour uint32) hourlyVolume {
	return hourlyVolume{hour: hour, bySource: sketch.NewTop[key, struct{}](maxSourcesPerHour)}
}

// add counts n messages from source k at the time at. It ignores messages that are more than a day old.
func (m *mailVolume) add(k key, n uint32, at, now uint32) {
	hour := at / 3600
	if hour+volumeHours <= now/3600 {
		return
	}
	h := &m.hours[hour%volumeHours]
	if h.hour != hour || h.bySource == nil {
		if h.hour > hour && h.hour <= (now+maxClockSkew)/3600 {
			return // the slot already holds a later hour
		}
		*h = newHourlyVolume(hour)
	}
	m.dirty[hour%volumeHours] = true
	m.revision++
	h.total += n
	h.bySource.Add(k, float64(n))
}

// removeMessage subtracts one message that was counted at, or shortly before, the time at.
func (m *mailVolume) removeMessage(k key, at, now uint32) {
	hour := at / 3600
	h := &m.hours[hour%volumeHours]
	if hour+volumeHours <= now/3600 || h.hour != hour || !h.bySource.Remove(k, 1) {
		return // the message was counted in the previous hour, or its source was evicted
	}
	h.total--
	m.dirty[hour%volumeHours] = true
	m.revision++
}

// A mailShare compares the messages accepted from one source in the last day with the total.
type mailShare struct {
	fromSource, total uint32
	hours             int // hours in which the source delivered mail
}

func (m *mailVolume) shareOf(k key, now uint32) mailShare {
	hour := now / 3600
	if cached := &m.cached; cached.revision == m.revision && cached.key == k && cached.hour == hour && cached.share.total > 0 {
		return cached.share
	}
	var v mailShare
	for i := range m.hours {
		h := &m.hours[i]
		if h.hour+volumeHours <= hour || h.hour > (now+maxClockSkew)/3600 {
			continue
		}
		v.total += h.total
		if c := h.bySource.Get(k); c != nil {
			v.fromSource += uint32(c.Weight)
			v.hours++
		}
	}
	m.cached.key, m.cached.revision, m.cached.hour, m.cached.share = k, m.revision, hour, v
	return v
}

// isMajor reports whether blocking the source would stop a large part of all mail.
func (v mailShare) isMajor() bool {
	return v.fromSource >= minMajorMessages && (v.fromSource >= v.total-v.fromSource || v.hours >= minMajorHours && uint64(v.fromSource)*10 >= uint64(v.total))
}

// isMajorSender reports whether blocking a source would stop a large part of other senders' mail, and not just mail
// that an attacker sends to its own mailbox.
func (s *siteProfile) isMajorSender(k key, at uint32) bool {
	v := s.volume.shareOf(k, at)
	if !v.isMajor() || uint64(v.total-v.fromSource)*loadBalancerRatio < uint64(v.total) {
		return v.isMajor()
	}
	c := s.sharedAddrs.get(k)
	return c == nil || c.count(distinctRecipients) >= minMajorRecipients
}

// percent returns the share rounded down to a multiple of five, so that the displayed value does not change with every
// message.
func (v mailShare) percent() int {
	if v.total == 0 {
		return 0
	}
	return int(uint64(v.fromSource) * 20 / uint64(v.total) * 5)
}

func (v mailShare) describe() string {
	return fmt.Sprintf("it brought %d%% or more of the mail accepted in the last 24 h (a load balancer, NAT or filtering service in front of this host?); if the logged address is not the client's, no block can work: turn on the PROXY protocol or shield the host in front", v.percent())
}

// A stored hour is little endian (sizes in bytes): version (1), the configured IPv6 prefix length (1), hour, total (4
// each), and for each source its key (16) and message count (4). Its key is 0xff, 'h' and the index in the ring buffer.
const (
	volumeKeyTag  = 'h'
	volumeVersion = 1
)

func (m *mailVolume) save(fn func(key, val []byte)) {
	for i := range m.dirty {
		if !m.dirty[i] {
			continue
		}
		m.dirty[i] = false
		h, le := &m.hours[i], binary.LittleEndian
		b := append(make([]byte, 0, 10+20*maxSourcesPerHour), volumeVersion, byte(m.keys.ipv6Bits))
		b = le.AppendUint32(b, h.hour)
		b = le.AppendUint32(b, h.total)
		for _, c := range h.bySource.Counters() {
			b = le.AppendUint64(b, c.Key.hi)
			b = le.AppendUint64(b, c.Key.lo)
			b = le.AppendUint32(b, uint32(c.Weight))
		}
		fn([]byte{auxKeyPrefix, volumeKeyTag, byte(i)}, b)
	}
}

func (m *mailVolume) load(i byte, b []byte) error {
	if i >= volumeHours || len(b) < 10 || b[0] != volumeVersion || (len(b)-10)%20 != 0 || len(b) > 10+20*maxSourcesPerHour {
		return fmt.Errorf("%w: an hour of accepted mail", errInvalidRecord)
	}
	if int(b[1]) != m.keys.ipv6Bits {
		return fmt.Errorf("%w: an hour of accepted mail by IPv6 prefixes of %d bits, configured are %d", errInvalidRecord, b[1], m.keys.ipv6Bits)
	}
	le := binary.LittleEndian
	h := newHourlyVolume(le.Uint32(b[2:]))
	h.total = le.Uint32(b[6:])
	sum := uint64(0)
	for b = b[10:]; len(b) > 0; b = b[20:] {
		k, n := key{le.Uint64(b), le.Uint64(b[8:])}, le.Uint32(b[16:])
		if n == 0 || !m.keys.isValid(k) || h.bySource.Get(k) != nil {
			return fmt.Errorf("%w: an hour of accepted mail names no source", errInvalidRecord)
		}
		h.bySource.Add(k, float64(n))
		sum += uint64(n)
	}
	if h.hour%volumeHours != uint32(i) || sum != uint64(h.total) {
		return fmt.Errorf("%w: an hour of accepted mail does not add up", errInvalidRecord)
	}
	m.hours[i] = h
	m.dirty[i] = false
	m.revision++
	return nil
}
