package maillog

import "encoding/base64"

// This file stores login names in events. A client can try any name, and a server may truncate or escape it. The hash
// of the name (Event.User) is always kept, but the name itself (Event.Login) only if it is known to be complete.

// maxLoginLen is the maximum length of a login name. A longer name cannot be a real account, because an email address
// has at most 254 bytes (RFC 5321).
const maxLoginLen = 254

// setLogin sets e.User, e.ShortUser and e.Login from a login name.
func (n *nameHasher) setLogin(name []byte, e *Event) {
	e.User = n.userHash(name)
	e.ShortUser = noName
	if contains(name, "@") {
		e.ShortUser = n.userHash(textBefore(name, "@"))
	}

	e.Login = nil
	if e.User != noName && len(name) <= maxLoginLen {
		e.Login = name
	}
}

// setDovecotLogin is like setLogin for a name logged by Dovecot's auth process, which truncates names to 64 characters
// ending in dots (MAX_LOG_USERNAME_LEN in auth-request.c). A truncated name could match another account, so it is
// dropped, as is the placeholder "?".
func (n *nameHasher) setDovecotLogin(name []byte, e *Event) {
	n.setLogin(name, e)

	if isTruncatedLogin(name) || string(name) == "?" {
		e.Login = nil
	}
}

// isTruncatedLogin reports whether Dovecot's auth process may have truncated a name.
func isTruncatedLogin(name []byte) bool { return len(name) >= 64 && hasSuffix(name, "...") }

// unquoteLogin removes the backslash escapes from a quoted login name, using the parser's buffer. It returns nil if
// anything but a backslash or quote is escaped.
func (n *nameHasher) unquoteLogin(name []byte) []byte {
	if !contains(name, `\`) {
		return name
	}

	n.unquoteBuf = n.unquoteBuf[:0]
	for i := 0; i < len(name); i++ {
		if name[i] == '\\' {
			i++
			if !hasAnyPrefix(name[i:], `\`, `"`) {
				return nil
			}
		}
		n.unquoteBuf = append(n.unquoteBuf, name[i])
	}
	return n.unquoteBuf
}

// mayBeBase64 reports whether word could be base64-encoded text. Real login names rarely decode to printable text.
func mayBeBase64(word []byte) bool {
	var text [512]byte
	if len(word) == 0 || len(word) > len(text) {
		return len(word) > 0 // a word that is too long to check may be anything
	}

	n, err := base64.StdEncoding.Decode(text[:], word)
	isTextByte := func(c byte) bool { return c == 0 || ' ' <= c && c <= '~' }
	return err == nil && consistsOf(text[:n], isTextByte)
}
