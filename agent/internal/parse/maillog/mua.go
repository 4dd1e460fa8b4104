package maillog

import "bytes"

// toolOf tells the programs that write mail from one another by the Message-ID, which each makes in its own way: <UUID@example.org>,
// <000001d9a1b2$c3d4e5f0$4b7ec1d0$@example.org>, <1766580000.12.34@host.example>. What changes from one message to the next does not count: letters and digits.
// Their signs, capitals, and what stands behind the @ stay the same.
func toolOf(id []byte) uint16 {
	id = bytes.Trim(id, "<>")
	at := lastAt(id)
	if at < 0 {
		return 0
	}
	const lower, upper = 1, 2
	h, letters := uint32(2166136261), uint32(0)
	mix := func(c byte) { h = (h ^ uint32(c)) * 16777619 } // FNV-1a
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

// writtenWith reads "<ID>" behind "message-id=", if it is a message of one of our own users or programs.
func (p *postfix) writtenWith(queue, id []byte) {
	if !p.out.wanted {
		return
	}
	key := p.queueKey(queue)
	if w := p.accepted.entry(key); w != nil && w.writer != 0 {
		w.tool = toolOf(id)
	} else if w := p.transit.entry(key); w != nil && w.from == ByProgram {
		w.tool = toolOf(id)
	}
}

// eximTool finds " S=SIZE id=ID" in the line of a message that came in. What stands behind it is the sender's.
func eximTool(b []byte) uint16 {
	_, b, _ = bytes.Cut(b, []byte(" S="))
	id, ok := cut(b[run(b, aDigit, 12):], " id=")
	if !ok {
		return 0
	}
	return toolOf(id[:blank(id)])
}
