package maillog

import (
	"strings"

	"github.com/mxshield/mxshield/agent/lib/binread"
)

// This file saves who sent the outgoing messages that await delivery, so that their results are still reported under
// the right name after a restart.
//
// The format of the saved state has no field for a sender, but it has a list of logs, whose names can be any bytes. The
// senders are therefore encoded in the names of dummy logs. Each name, or chunk, consists of senderRecordPrefix, a
// one-byte sequence number, and this record for each message:
//
//	key (8), sender kind (1), sender hash (4), name length (1), name
const (
	senderRecordPrefix = "\x00writers"
	maxSenderChunks    = 200 // limit on the strings that encode senders; enough for a few thousand messages
)

// encodeSenders returns the names of the dummy logs that hold the senders of undelivered messages.
func (p *Parser) encodeSenders() (names []string) {
	if !p.outgoing.enabled {
		return nil
	}

	var chunks [][]byte
	for _, table := range p.senderTables() {
		for _, message := range table.entries.All() {
			isRecent := table.newestEntryTime-message.AddedAt <= maxSavedTransitSeconds
			if isRecent && isSavedSenderKind(message.SenderKind) {
				chunks = appendToChunks(chunks, p.encodeSender(message))
			}
		}
	}

	for _, chunk := range chunks[:min(len(chunks), maxSenderChunks)] {
		names = append(names, string(chunk))
	}
	return names
}

// senderTables returns the tables whose senders are saved.
func (p *Parser) senderTables() []*pendingTable {
	return []*pendingTable{&p.postfix.clientsByQueueID, &p.transit.pendingTable}
}

func isSavedSenderKind(kind SenderKind) bool { return kind == ByLogin || kind == ByAddress }

// encodeSender returns the record of a message.
func (p *Parser) encodeSender(message *pendingEntry) []byte {
	name := p.outgoing.senderNames.lookup(message.SenderHash)

	b := le.AppendUint64(nil, message.Key)
	b = append(b, byte(message.SenderKind))
	b = le.AppendUint32(b, message.SenderHash)
	b = append(b, byte(len(name)))
	return append(b, name...)
}

// appendToChunks appends a record to the last chunk, or to a new one if that would be too long for the name of a log.
func appendToChunks(chunks [][]byte, record []byte) [][]byte {
	last := len(chunks) - 1
	if last < 0 || len(chunks[last])+len(record) > maxStreamNameLen {
		last++
		chunks = append(chunks, append([]byte(senderRecordPrefix), byte(last)))
	}

	chunks[last] = append(chunks[last], record...)
	return chunks
}

// restoreSenders restores the senders of undelivered messages from a string that encodeSenders produced, and that was
// saved as if it were the name of a log. It returns false for the name of a real log.
func (p *Parser) restoreSenders(log string) bool {
	log, ok := strings.CutPrefix(log, senderRecordPrefix)
	if !ok || len(log) == 0 || !p.outgoing.enabled {
		return ok
	}

	r := binread.New([]byte(log[1:])) // without the sequence number
	for len(r.Rest) > 0 {
		p.restoreSender(r)
	}
	return true
}

// restoreSender reads one record of encodeSender, and applies it to its message. It ignores a truncated record.
func (p *Parser) restoreSender(r *binread.Reader) {
	key := r.Uint64()
	kind := SenderKind(r.Uint8())
	senderHash := r.Uint32()
	name := r.Bytes(int(r.Uint8()))
	if r.Failed || !isSavedSenderKind(kind) {
		return
	}

	for _, table := range p.senderTables() {
		message := table.get(key)
		if message == nil {
			continue
		}

		message.SenderKind = kind
		message.SenderHash = senderHash
		if kind == ByLogin {
			p.outgoing.senderNames.put(senderHash, name)
		}
	}
}
