package diagnose

import (
	"strings"

	"github.com/mxshield/mxshield/agent/lib/resolve"
)

// DomainOf returns the domain of an email address.
func DomainOf(mailbox string) (string, bool) {
	return resolve.NormalizeHostName(mailbox[strings.LastIndexByte(mailbox, '@')+1:])
}
