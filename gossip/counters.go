package gossip

import "sync/atomic"

// Counters holds the totals of received, dropped and sent traffic.
type Counters struct {
	Packets      uint64 `json:"packets"`       // packets received, decrypted and validated
	Streams      uint64 `json:"streams"`       // streams received, decrypted and validated
	Refused      uint64 `json:"refused"`       // packets and streams that were truncated or had a wrong key or label
	Malformed    uint64 `json:"malformed"`     // messages that were decrypted but failed validation
	Busy         uint64 `json:"busy"`          // TCP streams closed because too many were open
	Stranger     uint64 `json:"stranger"`      // messages from non-members or from incompatible nodes
	InboxFull    uint64 `json:"inbox_full"`    // messages dropped because the handler could not keep up
	SentPackets  uint64 `json:"sent_packets"`  // messages sent over UDP
	SentMessages uint64 `json:"sent_messages"` // messages sent over TCP
	SentBatches  uint64 `json:"sent_batches"`  // TCP connections used to send batches of messages
	QueueFull    uint64 `json:"queue_full"`    // stream messages rejected because the peer's queue was full
	Unsent       uint64 `json:"unsent"`        // stream messages dropped because the peer left or accepted nothing
	SendErrors   uint64 `json:"send_errors"`   // packets that the kernel failed to send
	LogDropped   uint64 `json:"log_dropped"`   // memberlist log lines suppressed by the rate limit
	Crashed      uint64 `json:"crashed"`       // messages dropped because handling them caused a panic
}

// counters is the form of Counters that is updated concurrently.
type counters struct {
	packets, streams                                         atomic.Uint64
	rejected, malformed, overLimit, unknownSender, inboxFull atomic.Uint64
	sentPackets, sentMessages, sentBatches                   atomic.Uint64
	queueFull, unsent, sendErrors                            atomic.Uint64
	logDropped, panics                                       atomic.Uint64
}

func (c *counters) snapshot() Counters {
	return Counters{
		Packets:      c.packets.Load(),
		Streams:      c.streams.Load(),
		Refused:      c.rejected.Load(),
		Malformed:    c.malformed.Load(),
		Busy:         c.overLimit.Load(),
		Stranger:     c.unknownSender.Load(),
		InboxFull:    c.inboxFull.Load(),
		SentPackets:  c.sentPackets.Load(),
		SentMessages: c.sentMessages.Load(),
		SentBatches:  c.sentBatches.Load(),
		QueueFull:    c.queueFull.Load(),
		Unsent:       c.unsent.Load(),
		SendErrors:   c.sendErrors.Load(),
		LogDropped:   c.logDropped.Load(),
		Crashed:      c.panics.Load(),
	}
}
