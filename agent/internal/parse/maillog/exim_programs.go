package maillog

import (
	"bytes"
	"net/netip"
)

// This file finds out where on this host a program is that sends mail, such as the form of a web site. The user it runs as says little: one
// user may serve a hundred sites.

// calls are the latest calls of Exim's command sendmail whose message has not come in yet. Exim logs them with log_selector +arguments.
type calls struct {
	list [16]call
	next int
}

type call struct {
	at     int64 // seconds since 1970; 0: its message has come in
	pid    []byte
	folder []byte
}

// maxPath is how long the path of a folder may be (PATH_MAX in Linux' limits.h). Exim writes it as it is. So any user of this host could write whole
// lines of his own into Exim's log, by a folder with line feeds in its name, and have others blocked or trusted. After such a name nothing is believed
// for as long as it may go on, whatever stands there.
const maxPath = 4096

// callAge is how many seconds a program may take to write a message.
const callAge = 60

// called reads "FOLDER N args: ARG ARG" behind "cwd=" (exim.c, log_arguments). FOLDER may have any byte, so it is not believed if the words behind it
// stand there twice.
func (p *exim) called(b []byte, at int64) {
	mark := []byte(" args: ")
	i := bytes.Index(b, mark)
	if i < 0 { // the name of the folder has a line feed
		p.torn = maxPath - len(b)
		return
	}
	if !p.out.wanted || bytes.LastIndex(b, mark) != i || !takesMail(b[i+len(mark):]) {
		return
	}
	folder := b[:i]
	n := bytes.LastIndexByte(folder, ' ')
	if n <= 0 || run(folder[n+1:], aDigit, 9) != i-n-1 || folder[0] != '/' {
		return
	}
	c := &p.calls.list[p.calls.next]
	p.calls.next = (p.calls.next + 1) % len(p.calls.list)
	c.at, c.pid, c.folder = at, append(c.pid[:0], p.pid...), append(c.folder[:0], folder[:n]...)
}

// takesMail says that a command with these arguments reads a program's message. Exim also calls itself: to deliver (-Mc), to look after its queue (-q),
// to send a bounce (-E), and for all that begins with -b but -bm.
func takesMail(args []byte) bool {
	for word := range bytes.SplitSeq(args, []byte(" ")) {
		if has(word, "-M") || has(word, "-q") || has(word, "-E") || has(word, "-b") && string(word) != "-bm" {
			return false
		}
	}
	return true
}

// take returns the folder in which the program was started that has sent a message, nil if that is not certain. pid is the process that took
// the message in; without one in the log, all calls that may be meant must be from one folder. It is valid until the next call.
func (c *calls) take(pid, user []byte, now int64) []byte {
	var best *call
	own, certain := false, true
	for i := range c.list {
		x := &c.list[i]
		if x.at == 0 || now-x.at > callAge || !bytes.Equal(x.pid, pid) {
			continue
		}
		switch his := hasPart(x.folder, user); {
		case best == nil || his && !own:
			best, own, certain = x, his, true
		case his == own:
			certain = certain && bytes.Equal(x.folder, best.folder)
		}
	}
	if best == nil {
		return nil
	}
	best.at = 0
	if !certain {
		return nil
	}
	return best.folder
}

// hasPart says whether a folder of that name is in a path.
func hasPart(path, name []byte) bool {
	for part := range bytes.SplitSeq(path, []byte("/")) {
		if len(part) > 0 && bytes.Equal(part, name) {
			return true
		}
	}
	return false
}

// fromProgram remembers a message that a program on this host sent as user. place is its folder or file, if the log says so. It has no client.
func (s *shared) fromProgram(key uint64, user, place []byte, now int64) {
	w := s.transit.add(key, netip.Addr{}, now, false)
	w.noTraps, w.from = true, ByProgram
	s.placed(w, user, place)
}

// placed notes who sent a message and from where, as one name.
func (s *shared) placed(w *waiting, user, place []byte) {
	name := append(s.out.program[:0], user...)
	if len(place) > 0 {
		name = append(append(name, 0), place...)
		name = name[:min(len(name), maxLogin)]
	}
	w.writer = uint32(s.names.userHash(name) >> 32)
	s.out.writers.note(w.writer, name)
	s.out.program = name
}

// originScript reads "header X-PHP-Originating-Script: UID:FILE from local; ..." behind "info: ". PHP writes this header with mail.add_x_header, and
// Postfix logs it if header_checks say INFO.
func (p *postfix) originScript(id, b []byte, at int64) {
	file, ok := cut(b, "header X-PHP-Originating-Script: ")
	if !ok || !p.out.wanted {
		return
	}
	uid := run(file, aDigit, 10)
	file, ok = cut(file[uid:], ":")
	end := bytes.Index(file, []byte(" from local; "))
	w := p.transit.look(p.queueKey(id), at)
	if !ok || uid == 0 || end <= 0 || w == nil || w.from != ByProgram {
		return
	}
	if user, _, placed := bytes.Cut(p.out.writers.name(w.writer), []byte{0}); !placed {
		p.placed(w, bytes.Clone(user), file[:end])
	}
}

// phpMail reads "mail() on [FILE:LINE]: To: R -- Headers: ..." (mail.log in php.ini). All web sites can write into such a file, so the config has to say that
// it is PHP's, and then no line of a mail server counts there. Code that eval ran adds " : eval()'d code" behind LINE. The log of
// the mail server tells of a message to R soon.
func (p *Parser) phpMail(h *header) {
	b, ok := cut(h.msg, "mail() on [")
	end := bytes.Index(b, []byte("]: To: "))
	if !ok || !p.out.wanted || end <= 0 {
		return
	}
	p.helps = true
	file, to := b[:end], b[end+len("]: To: "):]
	if i := bytes.Index(file, []byte("(")); i > 0 {
		file = file[:i]
	}
	to, _, _ = bytes.Cut(to, []byte(" -- "))
	name := append(append(p.out.program[:0], 0), file[:min(len(file), maxLogin-1)]...)
	p.out.program = name
	script := uint32(p.names.userHash(name) >> 32)
	p.out.writers.note(script, name)
	for one := range bytes.SplitSeq(to, []byte(",")) {
		if i := bytes.LastIndexByte(one, '<'); i >= 0 {
			one = bytes.TrimSuffix(one[i+1:], []byte(">"))
		}
		key, _ := p.names.mailedHashes(bytes.TrimSpace(one))
		p.out.scripts.add(max(1, key), netip.Addr{}, h.ref.Unix(), false).writer = script
	}
}

// placeOf returns the script that has sent a message to a recipient, by PHP's log.
func (o *outgoing) placeOf(to uint64, now int64) []byte {
	w := o.scripts.look(max(1, to), now)
	if w == nil {
		return nil
	}
	_, place, _ := bytes.Cut(o.writers.name(w.writer), []byte{0})
	return place
}
