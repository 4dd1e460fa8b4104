package maillog

import (
	"regexp"
	"strings"
)

// An error: entry in Sendmail's virtusertable rejects or defers recipients with the administrator's own text. The log
// has that text, but not the reply code. It names the recipient only if the code is 450, 550 or 553:
//
//	@example.org  error:5.7.0:550 Address invalid    622A1abC012345: <x@example.org>... Address invalid
//	@example.org  error:5.1.1:554 Address invalid    622A1abC012345: Address invalid
//
// For an entry without a text, the log has the rest of the address that Sendmail was rewriting:
//
//	@example.org  error:nouser                       622A1abC012345: <x@example.org>... >x<@example.org.
//
// This file finds the entries for such a line, which show whether the recipient is unknown.

// SendmailErrors holds the error: entries of a virtusertable. The zero value is empty.
type SendmailErrors struct {
	exact    map[errorText]*errorEntries
	patterns []errorText // the keys of exact that have a variable; at most maxErrorPatterns
}

// maxErrorPatterns bounds the work for each line.
const maxErrorPatterns = 100

// An errorText is the text of an entry, in the form that normalizeErrorText returns.
type errorText struct {
	prefix       string // the whole text, or the part before the first variable, such as %1
	suffix       string // the part after the last variable
	hasVariable  bool
	hasRecipient bool // the recipient precedes the text in the log
}

// noErrorText stands for the text of the entries that have none.
var noErrorText = errorText{hasRecipient: true}

// errorEntries describes the entries that have the same text.
type errorEntries struct {
	meansUnknown bool            // one of them rejects a recipient as unknown
	isCatchAll   bool            // such an entry is for a whole domain
	excusedKeys  map[string]bool // keys of the others, which defer or are about an existing mailbox
}

var (
	// errorValue captures the status, the reply code and the text of an entry. As in Sendmail's rules, the first word is
	// the status even if it looks like a reply code.
	errorValue    = regexp.MustCompile(`(?i)^error\s*:\s*(?:(\d\.\d+\.\d+)\s*:|(\w+))\s*"?(?:([45]\d\d)\s)?(.*)`)
	errorVariable = regexp.MustCompile(`%\d(?:.*%\d)?`)
	errorComment  = regexp.MustCompile(`\([^()]*\)`)
)

// Add adds an entry of virtusertable. It ignores any entry that is no error.
func (s *SendmailErrors) Add(key, value string) {
	match := errorValue.FindStringSubmatch(value)
	if match == nil {
		return
	}
	status, code, text := match[1]+match[2], match[3], match[4]

	parts := errorVariable.Split(text, 2)
	logged := errorText{
		prefix:       normalizeErrorText(parts[0]),
		hasVariable:  len(parts) > 1,
		hasRecipient: code == "" || code == "450" || code == "550" || code == "553", // the default is 553
	}
	if logged.hasVariable {
		logged.suffix = normalizeErrorText(parts[1])
	}
	if logged.prefix == "" && logged.suffix == "" && text != "" { // nothing in the log would identify the entry
		return
	}

	// Sendmail replies with 553 if a temporary status has no code, but the administrator means that the mailbox exists.
	isTemporary := strings.HasPrefix(code, "4") || strings.HasPrefix(status, "4") || strings.EqualFold(status, "tempfail")
	isMailboxFull := code == "552" || status == "5.2.2" || status == "5.2.3"
	namesLocalError := text != "" && isLocalError([]byte(text))

	entries := s.entriesOf(logged)
	if isTemporary || isMailboxFull || namesLocalError {
		entries.excusedKeys[strings.ToLower(key)] = true
		return
	}
	entries.meansUnknown = true
	entries.isCatchAll = entries.isCatchAll || strings.HasPrefix(key, "@")
}

// entriesOf returns the entries for a text, which it adds if it is new.
func (s *SendmailErrors) entriesOf(text errorText) *errorEntries {
	if s.exact == nil {
		s.exact = map[errorText]*errorEntries{}
	}

	if s.exact[text] == nil {
		s.exact[text] = &errorEntries{excusedKeys: map[string]bool{}}
		if text.hasVariable && len(s.patterns) < maxErrorPatterns {
			s.patterns = append(s.patterns, text)
		}
	}
	return s.exact[text]
}

// normalizeErrorText returns the letters and digits of a text in lower case, without comments in parentheses. Sendmail
// splits the text into tokens, and changes its spaces and punctuation when it joins them.
func normalizeErrorText(text string) string {
	return strings.Map(func(r rune) rune {
		if r >= 0x80 || !isAlnum(byte(r)) {
			return -1
		}
		return rune(toLower(byte(r)))
	}, errorComment.ReplaceAllString(text, ""))
}

// find returns the entries that a logged text comes from, or nil, and the part of the text that they all have.
func (s *SendmailErrors) find(logged []byte, hasRecipient bool) (entries *errorEntries, fixedText string) {
	if len(s.exact) == 0 {
		return nil, ""
	}

	text := normalizeErrorText(string(logged))
	if text == "" { // it would match noErrorText
		return nil, ""
	}
	if entries := s.exact[errorText{prefix: text, hasRecipient: hasRecipient}]; entries != nil {
		return entries, text
	}
	for _, pattern := range s.patterns {
		rest, hasStart := strings.CutPrefix(text, pattern.prefix)
		if hasStart && strings.HasSuffix(rest, pattern.suffix) && pattern.hasRecipient == hasRecipient {
			return s.exact[pattern], pattern.prefix + pattern.suffix
		}
	}
	return nil, ""
}

// excuses reports whether one of the excused entries is for a recipient or its domain.
func (entries *errorEntries) excuses(to []byte) bool {
	local, domain := splitAddress([]byte(strings.ToLower(string(to))))
	name := string(textBefore(local, "+"))
	for _, key := range []string{string(local), name, name + "+*", name + "++", ""} {
		if entries.excusedKeys[key+string(domain)] {
			return true
		}
	}
	return false
}

// parseRecipientError parses Sendmail's "<RECIPIENT>... TEXT", starting after the "<". It records an unknown recipient,
// but yields no event, because the line has no client address. If TEXT is not in the table, its words must decide.
func (p *sendmailParser) parseRecipientError(h *header, queueID, b []byte, e *Event) {
	to := untilClosingAngle(b)
	_, text, _ := cutLast(b, ">... ")

	// A client can put ">... >" into a quoted recipient, so the text must directly follow the first ">".
	lacksText := hasPrefix(text, ">") && len(b) == len(to)+len(">... ")+len(text)
	entries := p.server.SendmailErrors.exact[noErrorText]
	if !lacksText {
		entries, _ = p.server.SendmailErrors.find(text, true)
	}

	var isUnknown bool
	if entries != nil {
		isOwnText := string(text) == "User unknown" // Sendmail's reply for a local user who does not exist
		isUnknown = (entries.meansUnknown || isOwnText) && !entries.excuses(to)
	} else {
		isUnknown = lacksText || mentionsUnknownRecipient(text, !containsFold(text, "later", "temporar"))
	}

	if isUnknown {
		p.countRejectedRecipient(h, queueID, to, e)
	}
}

// parseBareError records an unknown recipient if a line consists of the text of an entry that rejects one.
func (p *sendmailParser) parseBareError(h *header, queueID, text []byte, e *Event) {
	entries, fixedText := p.server.SendmailErrors.find(text, false)
	if entries == nil || !entries.meansUnknown || len(entries.excusedKeys) > 0 {
		return
	}

	// Entries for single addresses answer no guesses. Their text serves as the name, so that a sender who keeps writing
	// to such an address pays only once.
	var name []byte
	if !entries.isCatchAll {
		name = []byte(fixedText)
	}
	p.countRejectedRecipient(h, queueID, name, e)
}
