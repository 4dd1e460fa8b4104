package diagnose

import (
	"strings"

	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
)

// DomainOf returns the domain of a mail address.
func DomainOf(mailbox string) (string, bool) {
	return resolve.HostName(mailbox[strings.LastIndexByte(mailbox, '@')+1:])
}

// Under says whether a name is a domain or a name below it.
func Under(name, domain string) bool {
	front, ok := strings.CutSuffix(name, domain)
	return ok && domain != "" && (front == "" || strings.HasSuffix(front, "."))
}
