package score

import (
	"github.com/mxshield/mxshield/agent/lib/sketch"
)

const (
	// volumeHours is the number of hourly message counters, which cover the current hour and the 24 before it.
	volumeHours       = 25
	maxSourcesPerHour = 64 // limit on the sources whose messages are counted individually in each hour
)

// mailVolume counts the accepted messages of the last day by source (IPv4 address or IPv6 network) and hour. A source
// with a large share of them is exempt from blocks; see isMajorSender. Only the large senders matter, so each hour has
// counters for its top sources alone.
type mailVolume struct {
	keys  keyCodec
	hours [volumeHours]hourlyVolume // ring buffer indexed by hour
	dirty [volumeHours]bool         // the hours with unsaved changes
}

type hourlyVolume struct {
	hour     uint32 // hours since the Unix epoch; 0 if unused
	total    uint32 // messages accepted from all sources
	bySource *sketch.TopK[sourceKey, struct{}]
}

func newHourlyVolume(hour uint32) hourlyVolume {
	return hourlyVolume{hour: hour, bySource: sketch.NewTopK[sourceKey, struct{}](maxSourcesPerHour)}
}

// add counts n messages that were accepted from source k at the given time. It ignores messages that are more than a
// day old.
func (m *mailVolume) add(k sourceKey, n uint32, at, now uint32) {
	hour := at / secondsPerHour
	if hour+volumeHours <= now/secondsPerHour {
		return
	}

	// Start the hour if its position in the ring buffer is unused or outdated.
	counts := &m.hours[hour%volumeHours]
	if counts.hour != hour || counts.bySource == nil {
		if counts.hour > hour && counts.hour <= (now+maxClockSkew)/secondsPerHour {
			return // this ring buffer position already holds the counts of a later hour
		}
		*counts = newHourlyVolume(hour)
	}

	m.dirty[hour%volumeHours] = true
	counts.total += n
	counts.bySource.Add(k, float64(n))
}

// removeMessage subtracts one message from the counts of source k for the hour that contains the given time.
func (m *mailVolume) removeMessage(k sourceKey, at, now uint32) {
	hour := at / secondsPerHour
	counts := &m.hours[hour%volumeHours]
	if hour+volumeHours <= now/secondsPerHour || counts.hour != hour {
		return
	}
	if !counts.bySource.Remove(k, 1) {
		return // the message was counted in the previous hour, or its source was evicted
	}

	counts.total--
	m.dirty[hour%volumeHours] = true
}

// removeSource subtracts all messages of source k.
func (m *mailVolume) removeSource(k sourceKey) {
	for i := range m.hours {
		counts := &m.hours[i]
		if counter := counts.bySource.Get(k); counter != nil {
			counts.total -= min(counts.total, uint32(counter.Weight))
			counts.bySource.Remove(k, counter.Weight)
			m.dirty[i] = true
		}
	}
}

// A mailShare compares the messages accepted from one source in the last day with the total.
type mailShare struct {
	fromSource, total uint32
	activeHours       int // number of different hours in which the source delivered mail
}

// shareOf returns the share of source k in the mail of the last day.
func (m *mailVolume) shareOf(k sourceKey, now uint32) mailShare {
	hour := now / secondsPerHour
	var share mailShare
	for i := range m.hours {
		counts := &m.hours[i]
		isOutdated := counts.hour+volumeHours <= hour
		isInFuture := counts.hour > (now+maxClockSkew)/secondsPerHour
		if isOutdated || isInFuture {
			continue
		}
		share.total += counts.total
		if counter := counts.bySource.Get(k); counter != nil {
			share.fromSource += uint32(counter.Weight)
			share.activeHours++
		}
	}

	return share
}
