package maillog

import "bytes"

// muaFingerprint hashes the structure of a Message-ID, which differs between mail clients:
//
//	<UUID@example.org>
//	<000001d9a1b2$c3d4e5f0$4b7ec1d0$@example.org>
//	<1766580000.12.34@host.example>
//
// It ignores the letters and digits that change between messages, and hashes the punctuation, the letter case and the
// text after the @.
func muaFingerprint(id []byte) uint16 {
	id = bytes.Trim(id, "<>")
	at := lastAtSign(id)
	if at < 0 {
		return 0
	}
	const lower, upper = 1, 2
	h := uint32(2166136261)
	letters := uint32(0)
	mix := func(c byte) { h = (h ^ uint32(c)) * 16777619 } // one step of the FNV-1a hash
	for i, c := range id {
		letter := c|0x20 >= 'a' && c|0x20 <= 'z'
		switch {
		case i < at && letter && c >= 'a':
			letters |= lower
		case i < at && letter:
			letters |= upper
		case letter:
			mix(c | 0x20)
		case !isDigit(c):
			mix(c)
		}
	}
	mix(byte(letters))
	return max(1, uint16(h^h>>16))
}

// recordMUA stores a fingerprint of the mail client that sent a message, derived from the message's Message-ID. It does
// so only for messages from a local user or program.
func (p *postfixParser) recordMUA(queue, id []byte) {
	if !p.outgoingState.enabled {
		return
	}
	key := p.queueKey(queue)
	if w := p.clientsByQueueID.get(key); w != nil && w.senderHash != 0 {
		w.muaHash = muaFingerprint(id)
	} else if w := p.transit.get(key); w != nil && w.senderKind == ByProgram {
		w.muaHash = muaFingerprint(id)
	}
}

// eximMUAFingerprint returns a fingerprint of the mail client, derived from the Message-ID in the " S=SIZE id=ID"
// fields that Exim logs for an accepted message. The text after the ID is controlled by the sender.
func eximMUAFingerprint(b []byte) uint16 {
	_, b, _ = bytes.Cut(b, []byte(" S="))
	id, ok := cutPrefix(b[countLeading(b, classDigit, 12):], " id=")
	if !ok {
		return 0
	}
	return muaFingerprint(id[:wordLen(id)])
}
