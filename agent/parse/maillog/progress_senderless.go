package maillog

import (
	"bytes"
	"net/netip"
)

// This file finds the parts of a log that may have a rejection without a sender, which a search for the sender's name
// would miss. These are the lines whose Progress has IsAtConnect or OmitsSender.

// senderlessMarkers lists the phrases of which such a line has one. A scan for each phrase would be too slow, so the
// phrases share the anchors that they contain. An anchor starts with a byte that is rare in logs, and has the same
// position in all of its phrases.
var senderlessMarkers = []struct {
	anchor  string
	phrases []string
}{
	{"ject", []string{
		"reject: CONNECT ", "reject: connect ", "reject: HELO ", "reject: EHLO ", // Postfix
		"rejected connection ", "rejected HELO ", "rejected EHLO ", `rejected "`, `rejected \"`, // Exim
		"rejected MAIL from ", // Exim
		"rejecting commands",  // Sendmail
	}},
	{"fused", []string{"refused connection from ", "refused: "}},                         // Exim
	{"k_relay, ", []string{"check_relay, "}},                                             // Sendmail
	{"Milter: connect: ", []string{"Milter: connect: "}},                                 // Sendmail
	{"Connection ", []string{"Connection rate limit ", "Connection concurrency limit "}}, // Postfix
}

// MayRejectWithoutSender reports whether some lines may have a rejection without a sender, of a client for which
// isWanted is true. It is much faster than parsing them. The lines may be wrapped in the records of a container.
func MayRejectWithoutSender(text []byte, isWanted func(netip.Addr) bool) bool {
	for _, marker := range senderlessMarkers {
		for offset := 0; ; {
			at := index(text[offset:], marker.anchor)
			if at < 0 {
				break
			}
			at += offset
			offset = at + len(marker.anchor)
			if !hasPhraseAt(text, at, marker.anchor, marker.phrases) {
				continue
			}

			lineStart := bytes.LastIndexByte(text[:at], '\n') + 1
			line := textBefore(text[lineStart:], "\n")
			if hasWantedAddr(line, isWanted) {
				return true
			}
			offset = lineStart + len(line)
		}
	}
	return hasWantedOpenSMTPDClient(text, isWanted)
}

// hasPhraseAt reports whether the anchor at an offset in text is part of one of the phrases.
func hasPhraseAt(text []byte, offset int, anchor string, phrases []string) bool {
	start := offset - index([]byte(phrases[0]), anchor)
	return start >= 0 && hasAnyPrefix(text[start:], phrases...)
}

// hasWantedAddr reports whether a line has a wanted address in brackets, or in the field addr= of a milter's line.
func hasWantedAddr(line []byte, isWanted func(netip.Addr) bool) bool {
	return hasWantedAddrAfter(line, "[", isWanted) || hasWantedAddrAfter(line, ", addr=", isWanted)
}

// hasWantedOpenSMTPDClient reports whether some lines have a failed command of OpenSMTPD, and a wanted client. The
// client is in another line than the command.
func hasWantedOpenSMTPDClient(text []byte, isWanted func(netip.Addr) bool) bool {
	return contains(text, "-command ") && hasWantedAddrAfter(text, " address=", isWanted)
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
