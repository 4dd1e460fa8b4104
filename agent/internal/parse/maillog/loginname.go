package maillog

import (
	"bytes"
	"encoding/base64"
)

// maxLogin is how long a login name may be. A longer one is no account's: an address has 254 bytes at most (RFC 5321).
const maxLogin = 254

// setLogin notes who logs in.
func (n *names) setLogin(name []byte, e *Event) {
	e.User, e.Login = n.userHash(name), nil
	if e.User != 0 && len(name) <= maxLogin {
		e.Login = name
	}
}

// setDovecotLogin notes a name of a line of Dovecot's auth process, which writes 64 characters of it at most, and then dots
// (MAX_LOG_USERNAME_LEN in its auth-request.c). Such a name would be that of another account. A question mark is no name.
func (n *names) setDovecotLogin(name []byte, e *Event) {
	if n.setLogin(name, e); len(name) >= 64 && bytes.HasSuffix(name, []byte("...")) || string(name) == "?" {
		e.Login = nil
	}
}

// unquoted takes the backslashes out of a name that stood in quotes. Then it lies in the parser's memory. It is nil for a
// name with other special characters.
func (n *names) unquoted(name []byte) []byte {
	if bytes.IndexByte(name, '\\') < 0 {
		return name
	}
	n.typed = n.typed[:0]
	for i := 0; i < len(name); i++ {
		if name[i] == '\\' {
			if i++; i == len(name) || name[i] != '\\' && name[i] != '"' {
				return nil
			}
		}
		n.typed = append(n.typed, name[i])
	}
	return n.typed
}

// encoded says that a word may be text in base64. Few names are such a word.
func encoded(word []byte) bool {
	var text [512]byte
	if len(word) == 0 || len(word) > len(text) {
		return len(word) > 0
	}
	n, err := base64.StdEncoding.Decode(text[:], word)
	for _, c := range text[:n] {
		if c != 0 && (c < ' ' || c > '~') {
			return false
		}
	}
	return err == nil
}
