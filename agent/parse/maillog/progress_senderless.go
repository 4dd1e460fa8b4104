package maillog

import (
	"iter"
	"net/netip"
	"sync"

	"github.com/mxshield/mxshield/agent/lib/wordscan"
)

// This file finds the lines of a log that may have a rejection without a sender, which a search for the sender's name
// would miss. These are the lines whose Progress has IsAtConnect or OmitsSender.

// senderlessLines finds the phrases of which such a line has one.
var senderlessLines = sync.OnceValue(func() *wordscan.Set {
	return wordscan.New(
		// Postfix
		"reject: CONNECT ", "reject: HELO ", "reject: EHLO ", "Connection rate limit ", "Connection concurrency limit ",
		// Exim
		"rejected connection ", "rejected HELO ", "rejected EHLO ", `rejected "`, `rejected \"`, "rejected MAIL from ",
		"refused connection from ", " refused: ",
		// Sendmail
		"rejecting commands", "check_relay, ", "Milter: connect: ",
		// OpenSMTPD
		openSMTPDFailure, openSMTPDV5Failure,
	)
})

// The lines with these phrases do not name their client.
const (
	openSMTPDFailure   = "failed-command "
	openSMTPDV5Failure = "Failed command on session "
)

// RejectionsWithoutSender yields the offset and the text of each line that may have a rejection without a sender, of a
// client for which isWanted is true. It is much faster than parsing the lines, which may be wrapped in the records of
// a container.
func RejectionsWithoutSender(text []byte, isWanted func(netip.Addr) bool) iter.Seq2[int, []byte] {
	return func(yield func(int, []byte) bool) {
		hasWantedSession := sync.OnceValue(func() bool { return hasWantedAddrAfter(text, " address=", isWanted) })
		for offset, line := range senderlessLines().Lines(text) {
			mayBeWanted := hasWantedAddr(line, isWanted) ||
				contains(line, openSMTPDFailure) && hasWantedSession() ||
				contains(line, openSMTPDV5Failure)
			if mayBeWanted && !yield(offset, line) {
				return
			}
		}
	}
}

// MayRejectWithoutSender reports whether RejectionsWithoutSender yields any line.
func MayRejectWithoutSender(text []byte, isWanted func(netip.Addr) bool) bool {
	for range RejectionsWithoutSender(text, isWanted) {
		return true
	}
	return false
}

// hasWantedAddr reports whether a line has a wanted address in brackets, or in the field addr= of a milter's line.
func hasWantedAddr(line []byte, isWanted func(netip.Addr) bool) bool {
	return hasWantedAddrAfter(line, "[", isWanted) || hasWantedAddrAfter(line, ", addr=", isWanted)
}

// hasWantedAddrAfter reports whether a wanted address follows any occurrence of the prefix.
func hasWantedAddrAfter(text []byte, prefix string, isWanted func(netip.Addr) bool) bool {
	const maxAddrLen = 45
	for text = textAfter(text, prefix); len(text) > 0; text = textAfter(text, prefix) {
		word, _ := cutLeading(trimPrefix(trimPrefix(text, "["), "IPv6:"), isAddrByte, maxAddrLen)
		if addr, ok := parseAddr(word); ok && isWanted(addr) {
			return true
		}
	}
	return false
}
