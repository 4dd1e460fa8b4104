package bpf

import (
	"math"
	"net/netip"
	"sync/atomic"
)

// A bitmap lets the programs skip the maps of trials and of the SMTP responder for nearly all packets; see
// c/trial_marks.h. A bit that is set in vain costs only time, but a missing one would interrupt a connection. Each bit
// is therefore set before its entry is written, and is cleared only after the entry has ended.

const markWordBits = 11 // MARK_WORD_BITS in c/admission.h

type markBitmap = [1 << markWordBits]uint64

// markOf returns the bit of a connection, or all bits of an address. It must match read_mark in c/trial_marks.h.
func markOf(key shieldConnection) (word uint32, mask uint64) {
	word = (key.Src[0] ^ key.Src[1]) * 0x9e3779b1 >> (32 - markWordBits)
	if key.SrcPort == 0 {
		return word, math.MaxUint64
	}
	return word, 1 << (key.SrcPort >> 8 % 64)
}

// trialMarks maintains the bitmap. Its times are in jiffies. It is used only within Shield.withJiffies.
type trialMarks struct {
	kernel    *markBitmap
	hz        uint64
	until     map[shieldConnection]uint64 // expiry of each mark
	nextSweep uint64
}

// record must be called before an entry is written to the map of trials.
func (m *trialMarks) record(key shieldConnection, entry shieldTrial, now uint64) {
	// A connection that takes an offer has no mark of its own until the agent admits it, so the offer's mark must
	// outlast its lease.
	lease := 2 * trialLeaseSeconds * m.hz
	switch {
	case key.SrcPort != 0:
		m.mark(key, entry.Until)
	case entry.Offers > 0:
		m.mark(key, entry.Until+lease)
	case m.until[key] > now+lease: // an offer is withdrawn
		m.mark(key, now+lease)
	}
}

// recordVisit must be called before an entry is written to the map of the SMTP responder.
func (m *trialMarks) recordVisit(peer netip.AddrPort, visit shieldVisit) {
	if visit.Until == 0 {
		return // the entry only suppresses reports
	}

	key := connectionKey(peer, 0)
	key.IsOpen = 1 // distinguishes it from the keys of trials
	m.mark(key, visit.Until)
}

func (m *trialMarks) mark(key shieldConnection, until uint64) {
	m.until[key] = until
	word, mask := markOf(key)
	atomic.OrUint64(&m.kernel[word], mask)
}

// sweepIfDue clears the expired marks, at most once a second. The programs may read the bitmap meanwhile, because the
// other bits are set in both the old and the new value of each word.
func (m *trialMarks) sweepIfDue(now uint64) {
	if len(m.until) == 0 || now < m.nextSweep {
		return
	}
	m.nextSweep = now + m.hz

	var needed markBitmap
	for key, until := range m.until {
		if now >= until {
			delete(m.until, key)
			continue
		}
		word, mask := markOf(key)
		needed[word] |= mask
	}

	for i, word := range needed {
		atomic.StoreUint64(&m.kernel[i], word)
	}
}
