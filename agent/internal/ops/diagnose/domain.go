package diagnose

import (
	"strings"

	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
)

// DomainOf returns the domain of an email address.
func DomainOf(mailbox string) (string, bool) {
	return resolve.NormalizeHostName(mailbox[strings.LastIndexByte(mailbox, '@')+1:])
}

// InDomain reports whether name is domain or one of its subdomains.
func InDomain(name, domain string) bool {
	front, ok := strings.CutSuffix(name, domain)
	return ok && domain != "" && (front == "" || strings.HasSuffix(front, "."))
}
