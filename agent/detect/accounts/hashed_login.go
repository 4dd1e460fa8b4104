package accounts

import "strings"

// A HashedLogin refers to a login name without revealing it. A node that has the name can recognize it.
type HashedLogin struct {
	Hash LoginHash `json:"hash"`
	// Length is the length of the name in bytes. A name may contain any printable character, so without the length
	// every part of a text would have to be hashed.
	Length int `json:"length"`
}

// HashLogin returns the reference to a name, which must be in lower case. The Tracker must be from NewShared.
func (tr *Tracker) HashLogin(name string) HashedLogin {
	return HashedLogin{Hash: tr.hashLogin(name), Length: len(name)}
}

// FindName returns the login in lower case if it is one of the names, or the part of one before its "@". Otherwise it
// returns "".
func (tr *Tracker) FindName(login HashedLogin, names []string) string {
	for _, name := range names {
		name = strings.ToLower(name)
		local, _, _ := strings.Cut(name, "@")
		if tr.matches(login, name) {
			return name
		}
		if tr.matches(login, local) {
			return local
		}
	}
	return ""
}

// FindInText returns those of the logins that RedactLogins would replace in text, in lower case.
func (tr *Tracker) FindInText(logins []HashedLogin, text string) (names []string) {
	text = strings.ToLower(text)
	for start := range text {
		for _, login := range logins {
			fits := login.Length > 0 && login.Length <= len(text)-start
			if !fits || !isWholeName(text, start, start+login.Length) {
				continue
			}
			if name := text[start : start+login.Length]; tr.matches(login, name) {
				names = append(names, name)
			}
		}
	}
	return names
}

func (tr *Tracker) matches(login HashedLogin, name string) bool {
	return len(name) == login.Length && tr.hashLogin(name) == login.Hash
}

// Names returns every name under which the Tracker has a record. The list may have duplicates.
func (tr *Tracker) Names() (names []string) {
	tr.mu.Lock()
	defer tr.mu.Unlock()

	for i := range tr.accounts.shards {
		for name, a := range tr.accounts.shards[i].accounts {
			names = append(names, name)
			names = append(names, a.Aliases...)
		}
	}
	for name := range tr.failures.all() {
		names = append(names, name)
	}
	for _, c := range tr.cases {
		names = append(names, c.Login)
	}
	return names
}
