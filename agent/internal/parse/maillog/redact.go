package maillog

import (
	"bytes"
	"encoding/base64"
	"unicode"
	"unicode/utf8"

	"github.com/mxshield/mxshield/agent/internal/lib/dnsblkey"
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
func Redact(line []byte) string {
	line = bytes.TrimRight(line, "\r\n")
	long := len(line) > maxRedactInputLen
	if long {
		line = line[:maxRedactInputLen]
		for len(line) > 0 && isLocalPartByte(line[len(line)-1]) { // drop what may be the start of a truncated address
			line = line[:len(line)-1]
		}
	}
	out := make([]byte, 0, min(len(line)+16, maxRedactInputLen+64))
	for i := 0; i < len(line); {
		c := line[i]
		if c == '@' {
			out = append(maskLocalPart(out), '@')
			i++
			continue
		}
		if c < utf8.RuneSelf {
			if c < ' ' || c == 0x7f {
				out = append(out, '\\', 'x', hexDigit(c>>4), hexDigit(c))
			} else {
				out = append(out, c)
			}
			i++
			if c == '=' && bytes.HasSuffix(out, []byte("sasl_username=")) && i < len(line) {
				n := bytes.IndexByte(line[i:], ',')
				if n < 0 {
					n = len(line) - i
				}
				out = append(out, maskName(line[i:i+n])...)
				i += n
			}
			if c == ' ' || c == '"' || c == 'n' && bytes.HasSuffix(out, []byte(`\n`)) {
				if n := passwordLen(out, line[i:]); n > 0 {
					out = append(out, "***"...)
					i += n
				}
			}
			continue
		}
		r, n := utf8.DecodeRune(line[i:])
		switch {
		case r == utf8.RuneError && n == 1:
			out = append(out, '\\', 'x', hexDigit(c>>4), hexDigit(c))
		case !unicode.IsPrint(r):
			out = append(out, '\\', 'u', '{')
			for shift := 20; shift >= 0; shift -= 4 {
				if r>>shift != 0 {
					out = append(out, hexDigit(byte(r>>shift)))
				}
			}
			out = append(out, '}')
		default:
			out = append(out, line[i:i+n]...)
		}
		i += n
	}
	text := dnsblkey.Mask(string(out))
	n := 0
	for i := range text {
		n++
		if n == maxRedactedChars {
			if utf8.RuneCountInString(text[i:]) > 1 || long {
				return text[:i] + "…"
			}
			break
		}
	}
	return text
}

// passwordLen returns the length of the password at the start of rest, or 0 if there is none. The out argument holds
// the preceding, already redacted part of the line.
//
// Dovecot logs passwords if it is configured to. The other servers log them by accident: as the argument of a failed
// AUTH, or as an unrecognized command if the client sends its credentials although AUTH has failed.
func passwordLen(out, rest []byte) int {
	if bytes.HasSuffix(out, []byte("given password: ")) {
		return len(rest)
	}
	for _, auth := range [...]string{"auth plain ", "auth login "} {
		if len(out) >= len(auth) && equalFold(out[len(out)-len(auth):], auth) {
			return wordLen(rest)
		}
	}
	word := rest
	if n := bytes.IndexAny(rest, ` "\`); n >= 0 {
		word = rest[:n]
	}
	if echoesCommand(out) && !isKnownCommand(word) || isEncodedText(word) {
		return len(word)
	}
	return 0
}

// echoesCommand reports whether out ends with a phrase that Exim, OpenSMTPD or Courier logs just before quoting a
// client's invalid command.
func echoesCommand(out []byte) bool {
	for _, s := range [...]string{`syntax error in "`, `last command was "`, `last was "`, ` command="`, `",cmd: `} {
		if bytes.HasSuffix(out, []byte(s)) {
			return true
		}
	}
	return false
}

// isKnownCommand reports whether a word is an SMTP command, or an HTTP method as scanners send it.
func isKnownCommand(word []byte) bool {
	for _, verb := range [...]string{"auth", "bdat", "connect", "data", "ehlo", "etrn", "expn", "get", "head", "helo", "help",
		"mail", "noop", "options", "post", "quit", "rcpt", "rset", "starttls", "vrfy"} {
		if equalFold(word, verb) {
			return true
		}
	}
	return false
}

// isEncodedText reports whether a word is the base64 encoding of at least four bytes of text, other than the two
// prompts of AUTH LOGIN.
func isEncodedText(word []byte) bool {
	if len(word) < 8 || len(word)%4 != 0 || string(word) == "UGFzc3dvcmQ6" || string(word) == "VXNlcm5hbWU6" {
		return false
	}
	text, err := base64.StdEncoding.AppendDecode(nil, word)
	return err == nil && utf8.Valid(text) &&
		!bytes.ContainsFunc(text, func(r rune) bool { return r != 0 && r != '\n' && !unicode.IsPrint(r) })
}

// maskLocalPart masks the local part at the end of out. The local part extends back to a delimiter or, if it is quoted,
// to the opening quote. A preceding "name=" of a log field is kept.
func maskLocalPart(out []byte) []byte {
	end := len(out)
	start := end
	if end > 0 && out[end-1] == '"' {
		if i := bytes.LastIndexByte(out[:end-1], '"'); i >= 0 {
			return append(append(out[:i+1], maskName(out[i+1:end-1])...), '"')
		}
		start-- // the opening quote is missing
	}
	for start > 0 && isLocalPartByte(out[start-1]) {
		start--
	}
	if start == 0 || out[start-1] != '<' {
		n := start
		for n < end && (isAlpha(out[n]) || out[n] == '_') {
			n++
		}
		if n > start && n < end && out[n] == '=' {
			start = n + 1
		}
	}
	return append(out[:start], maskName(out[start:end])...)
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
	return append(append(make([]byte, 0, n+3), name[:n]...), "***"...)
}

// isLocalPartByte reports whether c may occur in an unquoted local part. The backslash is included for bytes that
// Redact has escaped.
func isLocalPartByte(c byte) bool {
	return isAlnum(c) || c >= utf8.RuneSelf || bytes.IndexByte([]byte(".!#$%&'*+/=?^_`{|}~-\\"), c) >= 0
}

func hexDigit(b byte) byte { return "0123456789abcdef"[b&15] }
