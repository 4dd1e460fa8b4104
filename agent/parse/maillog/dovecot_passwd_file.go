package maillog

import (
	"bytes"
	"strings"
)

// The path of a passwd-file may be made from the login name, as /etc/exim4/domains/%d/passwd is on HestiaCP. A client
// can then provoke an error. This file finds out from the logged path whose logins an error concerns.

// pathSeparators are the characters that usually stand beside a variable in a path.
const pathSeparators = "/.-_@"

// observeUnreadableFile records the outage that an error of a passwd-file shows. Dovecot reads a file at most once a
// second, and the other logins of that second fail without an error.
func (p *dovecotParser) observeUnreadableFile(path, user []byte, id errorID, at int64) {
	local, domain, _ := cut(user, "@")
	isOrdinaryName := len(local) > 0 && !contains(domain, "@") && !contains(user, "/") && !isTruncatedLogin(user)

	switch {
	case !isOrdinaryName || showsLocalPart(path, local): // the file may be that of one user
	case len(domain) == 0 || showsDomain(path, domain): // a missing domain may leave no trace in the path
		p.holder.observeDomainError(p.holder.nameKey(user), id, at)
	default:
		p.holder.observeGeneralError(id, at)
	}
}

// isFileOfUnknownName reports whether a passwd-file is missing because the site has no such user or domain.
func (p *dovecotParser) isFileOfUnknownName(path, user []byte, e *Event) bool {
	local, domain, _ := cut(user, "@")

	switch {
	case showsLocalPart(path, local), len(domain) == 0 && showsEmptyVariable(path):
		return true
	case p.holder.domainHasLogins(p.holder.nameKey(user), e): // the file has been deleted
		return false
	case len(domain) == 0:
		return contains(path, "/.") // as for /etc/dovecot/%d.passwd
	}
	return showsDomain(path, domain)
}

func showsDomain(path, domain []byte) bool {
	return bytes.Contains(bytes.ToLower(path), bytes.ToLower(domain))
}

// showsEmptyVariable reports whether a path has a separator at its end or after another one, as in /srv/users. and
// /srv//users. The dot of a hidden file does not count.
func showsEmptyVariable(path []byte) bool {
	for i := range path {
		isHiddenFile := hasPrefix(path[i:], "/.")
		if isSeparatorAt(path, i) && isSeparatorAt(path, i+1) && !isHiddenFile {
			return true
		}
	}
	return false
}

// showsLocalPart reports whether a path contains the local part of a name between two separators, ignoring case.
func showsLocalPart(path, local []byte) bool {
	for i := 0; i+len(local) <= len(path); i++ {
		end := i + len(local)
		if isSeparatorAt(path, i-1) && isSeparatorAt(path, end) && bytes.EqualFold(path[i:end], local) {
			return true
		}
	}
	return false
}

// isSeparatorAt reports whether a path has a separator at an index, or the index is outside the path.
func isSeparatorAt(path []byte, i int) bool {
	return i < 0 || i >= len(path) || strings.IndexByte(pathSeparators, path[i]) >= 0
}
