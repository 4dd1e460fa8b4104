package maillog

import (
	"bytes"
	"encoding/base64"
	"fmt"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/mxshield/mxshield/agent/lib/dnsblkey"
)

const (
	maxRedactedChars  = 300  // maximum number of characters that Redact returns
	maxRedactInputLen = 2048 // maximum number of bytes that Redact examines
)

// Redact sanitizes a log line for display.
//
//   - Control bytes, invalid UTF-8 and invisible characters become \xNN or \u{N}.
//   - The local part of every email address and every SASL user name is reduced to its first letter and "***".
//   - Passwords become "***"; see passwordLen.
//   - The access key in the name of a DNSBL becomes "***".
//   - The result has at most 300 characters.
//
// For example, "to=<anna@example.org>, sasl_username=bob" becomes "to=<a***@example.org>, sasl_username=b***".
func Redact(line []byte) string {
	line = bytes.TrimRight(line, "\r\n")
	isTruncated := len(line) > maxRedactInputLen
	if isTruncated {
		// Drop what may be the start of a truncated address.
		line = trimTrailing(line[:maxRedactInputLen], isLocalPartByte)
	}

	text := dnsblkey.Mask(string(maskAndEscape(line)))

	chars := []rune(text)
	needsEllipsis := len(chars) > maxRedactedChars || len(chars) == maxRedactedChars && isTruncated
	if needsEllipsis {
		return string(chars[:maxRedactedChars-1]) + "…"
	}
	return text
}

// MaskLogin returns line with a login name masked wherever it stands as a whole value, as in "user=<bob>". Redact
// cannot recognize such a name, unless it is an email address. login may be nil, and line is not modified.
func MaskLogin(line, login []byte) []byte {
	if len(login) == 0 || contains(login, "@") {
		return line
	}

	var out []byte
	for {
		before, after, found := bytes.Cut(line, login)
		out = append(out, before...)
		if !found {
			return out
		}

		startsValue := len(out) > 0 && strings.IndexByte(`<=(:"' `, out[len(out)-1]) >= 0
		endsValue := len(after) == 0 || strings.IndexByte(">,)]\"' \r\n", after[0]) >= 0
		if startsValue && endsValue {
			out = append(out, maskName(login)...)
		} else {
			out = append(out, login...)
		}
		line = after
	}
}

// maskAndEscape returns a copy of line without names, passwords and unprintable characters. It copies one character at
// a time. A local part is masked afterwards, when its @ is reached, and other secrets when the text before them is.
func maskAndEscape(line []byte) []byte {
	out := make([]byte, 0, len(line))
	for len(line) > 0 {
		r, size := utf8.DecodeRune(line)
		char := line[:size]
		line = line[size:]

		switch {
		case r == '@':
			out = append(maskLocalPart(out), '@')
		case size == 1 && (r == utf8.RuneError || !unicode.IsPrint(r)):
			out = fmt.Appendf(out, `\x%02x`, char[0])
		case !unicode.IsPrint(r):
			out = fmt.Appendf(out, `\u{%x}`, r)
		default:
			out = append(out, char...)
		}

		// Mask a name or password that follows this character.
		switch {
		case r == '=' && hasSuffix(out, "sasl_username="):
			name := textBefore(line, ",")
			out = append(out, maskName(name)...)
			line = line[len(name):]
		case r == ' ', r == '"', r == 'n' && hasSuffix(out, `\n`): // the end of a word or of an escaped line
			if n := passwordLen(out, line); n > 0 {
				out = append(out, "***"...)
				line = line[n:]
			}
		}
	}
	return out
}

// passwordLen returns the length of the password at the start of rest, or 0 if there is none. The out argument holds
// the preceding, already redacted part of the line.
//
// Dovecot logs passwords if it is configured to. The other servers log them by accident: as the argument of a failed
// AUTH, or as an unrecognized command if the client sends its credentials although AUTH has failed.
func passwordLen(out, rest []byte) int {
	if hasSuffix(out, "given password: ") {
		return len(rest)
	}

	lastWords := out[max(0, len(out)-len("auth plain ")):]
	if equalFold(lastWords, "auth plain ") || equalFold(lastWords, "auth login ") {
		return wordLen(rest)
	}

	word := rest
	if n := bytes.IndexAny(rest, ` "\`); n >= 0 {
		word = rest[:n]
	}
	isInvalidCommand := hasAnySuffix(out, commandEchoes...) && !isKnownCommand(word)
	if isInvalidCommand || isEncodedText(word) {
		return len(word)
	}
	return 0
}

// commandEchoes are the phrases that Exim, OpenSMTPD and Courier log just before quoting a client's invalid command.
var commandEchoes = []string{`syntax error in "`, `last command was "`, `last was "`, ` command="`, `",cmd: `}

// knownCommands are the SMTP commands, and the HTTP methods that scanners send.
var knownCommands = []string{
	"auth", "bdat", "connect", "data", "ehlo", "etrn", "expn", "get", "head", "helo", "help", "mail", "noop", "options",
	"post", "quit", "rcpt", "rset", "starttls", "vrfy",
}

func isKnownCommand(word []byte) bool {
	return slices.ContainsFunc(knownCommands, func(command string) bool { return equalFold(word, command) })
}

// isEncodedText reports whether a word is the base64 encoding of at least four bytes of text, other than the two
// prompts of AUTH LOGIN.
func isEncodedText(word []byte) bool {
	isPrompt := isOneOf(word, "UGFzc3dvcmQ6", "VXNlcm5hbWU6") // "Password:" and "Username:"
	if len(word) < 8 || len(word)%4 != 0 || isPrompt {
		return false
	}

	text, err := base64.StdEncoding.AppendDecode(nil, word)
	isBinary := func(r rune) bool { return r != 0 && r != '\n' && !unicode.IsPrint(r) }
	return err == nil && utf8.Valid(text) && !bytes.ContainsFunc(text, isBinary)
}

// maskLocalPart masks the local part at the end of out. The local part extends back to a delimiter or, if it is quoted,
// to the opening quote. A preceding "name=" of a log field is kept.
func maskLocalPart(out []byte) []byte {
	unquoted, isQuoted := cutSuffix(out, `"`)
	if before, local, ok := cutLast(unquoted, `"`); isQuoted && ok {
		return fmt.Appendf(before, `"%s"`, maskName(local))
	}

	// A closing quote without an opening one counts as part of the name.
	start := len(trimTrailing(unquoted, isLocalPartByte))
	if !hasSuffix(out[:start], "<") {
		field, rest := cutLeading(out[start:], func(c byte) bool { return isAlpha(c) || c == '_' }, len(out))
		if len(field) > 0 && hasPrefix(rest, "=") {
			start += len(field) + len("=")
		}
	}
	return append(out[:start], maskName(out[start:])...)
}

// maskName returns a new slice with the first character of name followed by "***".
func maskName(name []byte) []byte {
	if len(name) == 0 {
		return nil
	}

	r, n := utf8.DecodeRune(name)
	if r == utf8.RuneError || r == '\\' || !unicode.IsPrint(r) {
		return []byte("***")
	}
	return slices.Concat(name[:n], []byte("***"))
}

// isLocalPartByte reports whether c may occur in an unquoted local part. The backslash is included for bytes that
// Redact has escaped.
func isLocalPartByte(c byte) bool {
	return isAlnum(c) || c >= utf8.RuneSelf || strings.IndexByte(".!#$%&'*+/=?^_`{|}~-\\", c) >= 0
}
