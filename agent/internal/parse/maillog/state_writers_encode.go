package maillog

import (
	"encoding/binary"
	"strings"
)

// The state of release 0.1.0 has no place for who wrote a message, and that release refuses a state with more in it. But it
// takes any name of a log. So the writers of the messages that are stored stand in the names of logs that do not exist,
// behind writersMark and a number (1). For each message:
//
//	key (8), kind of writer (1), writer (4), length of the name (1), name
//
// An older release keeps these logs, and nothing in them finds a message any more when a newer one reads them again.
const (
	writersMark  = "\x00writers"
	writersBytes = 8 + 1 + 4 + 1
	maxWriterLog = 200 // so many of these logs: a few thousand messages
)

// writerLogs returns the names of these logs.
func (p *Parser) writerLogs() (names []string) {
	if !p.out.wanted {
		return nil
	}
	var b []byte
	for _, t := range []*pending{&p.postfix.accepted, &p.transit.pending} {
		for i := range t.ring {
			w := &t.ring[(t.head+i)%len(t.ring)]
			if w.key == 0 || w.from == ByNobody || w.from == ByProgram || t.last-w.at > transitStored {
				continue
			}
			name := p.out.writers.name(w.writer)
			if b == nil || len(b)+writersBytes+len(name) > maxName {
				if b != nil {
					names = append(names, string(b))
				}
				if len(names) == maxWriterLog {
					return names
				}
				b = append([]byte(writersMark), byte(len(names)))
			}
			b = append(binary.LittleEndian.AppendUint64(b, w.key), byte(w.from))
			b = append(binary.LittleEndian.AppendUint32(b, w.writer), byte(len(name)))
			b = append(b, name...)
		}
	}
	if b != nil {
		names = append(names, string(b))
	}
	return names
}

// restoreWriters reads the name of such a log. It is false for any other.
func (p *Parser) restoreWriters(log string) bool {
	log, ok := strings.CutPrefix(log, writersMark)
	if !ok || len(log) == 0 {
		return ok
	}
	for b := []byte(log[1:]); len(b) >= writersBytes && len(b) >= writersBytes+int(b[writersBytes-1]); {
		key, from, writer := binary.LittleEndian.Uint64(b), WriterKind(b[8]), binary.LittleEndian.Uint32(b[9:])
		name := b[writersBytes : writersBytes+int(b[writersBytes-1])]
		b = b[writersBytes+len(name):]
		for _, t := range []*pending{&p.postfix.accepted, &p.transit.pending} {
			if w := t.entry(key); w != nil && p.out.wanted && (from == ByLogin || from == ByAddress) {
				w.from, w.writer = from, writer
				if from == ByLogin {
					p.out.writers.note(writer, name)
				}
			}
		}
	}
	return true
}
