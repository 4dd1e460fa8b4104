package maillog

import (
	"bytes"
	"net/netip"
	"slices"
)

// This file determines the path of a local program that sends mail, such as a web form. The Unix user alone is not
// enough, because one user may run a hundred sites.

// A sendmailCall is an invocation of Exim's sendmail command whose message has not arrived yet. Exim logs it with
// log_selector +arguments.
type sendmailCall struct {
	calledAt int64  // Unix time
	process  uint64 // hash of the host and the PID, which the log may omit
	dir      []byte
}

// maxSendmailCalls limits the calls that wait for their message. Beyond it, the oldest is forgotten.
const maxSendmailCalls = 1024

// maxPathLen is the maximum length of a directory path (PATH_MAX in Linux's limits.h). Exim logs a caller's working
// directory unescaped, so a local user could put newlines in a directory name to forge log lines and get other
// addresses blocked or trusted. When a logged path contains a newline, the parser therefore ignores the following lines
// up to this many bytes.
const maxPathLen = 4096

// sendmailCallTTLSeconds is how long a program may take to submit its message after it invokes sendmail.
const sendmailCallTTLSeconds = 60

// recordSendmailCall records the working directory of a program that invoked Exim's sendmail command. b is the text
// after "cwd=", which is "DIR N args: ARG ARG" (log_arguments in exim.c). DIR may contain any byte, so the line is
// ignored if " args: " occurs twice.
func (p *eximParser) recordSendmailCall(b []byte, at int64) {
	marker := []byte(" args: ")
	i := bytes.Index(b, marker)
	if i < 0 { // the directory name contains a newline
		p.untrustedBytes = maxPathLen - len(b)
		return
	}
	if !p.outgoingState.enabled || bytes.LastIndex(b, marker) != i || !submitsMessage(b[i+len(marker):]) {
		return
	}
	dir := b[:i]
	n := bytes.LastIndexByte(dir, ' ')
	if n <= 0 || countLeading(dir[n+1:], classDigit, 9) != i-n-1 || dir[0] != '/' {
		return
	}

	if len(p.sendmailCalls) == maxSendmailCalls {
		p.sendmailCalls = p.sendmailCalls[1:]
	}
	p.sendmailCalls = append(p.sendmailCalls, sendmailCall{at, p.queueKey(p.pid), bytes.Clone(dir[:n])})
}

// submitsMessage reports whether an Exim command with these arguments accepts a message from a program. Exim also
// invokes itself to deliver (-Mc), to run its queue (-q), to send a bounce (-E), and with -b options other than -bm.
func submitsMessage(args []byte) bool {
	for word := range bytes.SplitSeq(args, []byte(" ")) {
		if hasPrefix(word, "-M") || hasPrefix(word, "-q") || hasPrefix(word, "-E") || hasPrefix(word, "-b") && string(word) != "-bm" {
			return false
		}
	}
	return true
}

// takeCallerDir returns the working directory of the program that submitted the message of the current line, and forgets
// its sendmail call. If the log has no PIDs and the candidate calls have different directories, it returns nil.
func (p *eximParser) takeCallerDir(user []byte, now int64) []byte {
	isExpired := func(c sendmailCall) bool { return now-c.calledAt > sendmailCallTTLSeconds }
	p.sendmailCalls = slices.DeleteFunc(p.sendmailCalls, isExpired)

	process := p.queueKey(p.pid)
	best := -1
	var dir []byte // nil if the best candidates differ
	bestUserOwned := false
	for i, c := range p.sendmailCalls {
		if c.process != process {
			continue
		}
		switch userOwned := hasPathElement(c.dir, user); {
		case best < 0 || userOwned && !bestUserOwned:
			best = i
			dir = c.dir
			bestUserOwned = userOwned
		case userOwned == bestUserOwned && !bytes.Equal(c.dir, dir):
			dir = nil
		}
	}

	if best >= 0 {
		p.sendmailCalls = slices.Delete(p.sendmailCalls, best, best+1)
	}
	return dir
}

// hasPathElement reports whether name is one of the elements of path.
func hasPathElement(path, name []byte) bool {
	for part := range bytes.SplitSeq(path, []byte("/")) {
		if len(part) > 0 && bytes.Equal(part, name) {
			return true
		}
	}
	return false
}

// trackProgramMessage records a message that a local program sent as user. path is the program's directory or script,
// if it was logged. Such a message has no client address.
func (s *commonState) trackProgramMessage(key uint64, user, path []byte, now int64) {
	w := s.transit.add(key, netip.Addr{}, now, false)
	w.trapExempt = true
	w.senderKind = ByProgram
	s.setProgramSender(w, user, path)
}

// setProgramSender records the user and path of the sending program as a single NUL-separated name.
func (s *commonState) setProgramSender(w *pendingEntry, user, path []byte) {
	name := append(s.outgoingState.nameBuf[:0], user...)
	if len(path) > 0 {
		name = append(append(name, 0), path...)
		name = name[:min(len(name), maxLoginLen)]
	}
	w.senderHash = uint32(s.nameHasher.userHash(name) >> 32)
	s.outgoingState.senderNames.put(w.senderHash, name)
	s.outgoingState.nameBuf = name
}

// parseOriginatingScript parses "header X-PHP-Originating-Script: UID:FILE from local; ..." after "info: ". PHP adds
// this header with mail.add_x_header, and Postfix logs it if header_checks has an INFO action for it.
func (p *postfixParser) parseOriginatingScript(id, b []byte, at int64) {
	file, ok := cutPrefix(b, "header X-PHP-Originating-Script: ")
	if !ok || !p.outgoingState.enabled {
		return
	}
	uid := countLeading(file, classDigit, 10)
	file, ok = cutPrefix(file[uid:], ":")
	end := bytes.Index(file, []byte(" from local; "))
	w := p.transit.getUnexpired(p.queueKey(id), at)
	if !ok || uid == 0 || end <= 0 || w == nil || w.senderKind != ByProgram {
		return
	}
	if user, _, hasPath := bytes.Cut(p.outgoingState.senderNames.lookup(w.senderHash), []byte{0}); !hasPath {
		p.setProgramSender(w, bytes.Clone(user), file[:end])
	}
}

// parsePHPMail parses "mail() on [FILE:LINE]: To: R -- Headers: ...", which PHP logs (mail.log in php.ini) before the
// MTA logs the message to R. Code run by eval adds " : eval()'d code" after LINE. Every web site can write to PHP's log
// file and could forge MTA lines there. The config must therefore declare it as a PHP log, in which MTA lines are
// ignored.
func (p *Parser) parsePHPMail(h *header) {
	b, ok := cutPrefix(h.msg, "mail() on [")
	end := bytes.Index(b, []byte("]: To: "))
	if !ok || !p.outgoingState.enabled || end <= 0 {
		return
	}
	p.lineProvidesContext = true
	file := b[:end]
	to := b[end+len("]: To: "):]
	if i := bytes.Index(file, []byte("(")); i > 0 {
		file = file[:i]
	}
	to, _, _ = bytes.Cut(to, []byte(" -- "))
	name := append(append(p.outgoingState.nameBuf[:0], 0), file[:min(len(file), maxLoginLen-1)]...)
	p.outgoingState.nameBuf = name
	script := uint32(p.nameHasher.userHash(name) >> 32)
	p.outgoingState.senderNames.put(script, name)
	for one := range bytes.SplitSeq(to, []byte(",")) {
		if i := bytes.LastIndexByte(one, '<'); i >= 0 {
			one = bytes.TrimSuffix(one[i+1:], []byte(">"))
		}
		key, _ := p.nameHasher.outgoingHashes(bytes.TrimSpace(one))
		p.outgoingState.phpScripts.add(max(1, key), netip.Addr{}, h.readTime.Unix(), false).senderHash = script
	}
}

// scriptForRecipient returns the script that sent a message to the recipient, according to PHP's mail log.
func (o *outgoingTracker) scriptForRecipient(to uint64, now int64) []byte {
	w := o.phpScripts.getUnexpired(max(1, to), now)
	if w == nil {
		return nil
	}
	_, path, _ := bytes.Cut(o.senderNames.lookup(w.senderHash), []byte{0})
	return path
}
