package control

import (
	"slices"
	"strings"

	"golang.org/x/net/publicsuffix"
)

// undelegatedDomains are top-level domains that the public DNS lacks, but that are set aside for examples and tests
// (RFC 2606) or used for internal hosts. It omits "lan" and "home", which are also names of people.
var undelegatedDomains = []string{
	"example", "invalid", "localhost", "test",
	"corp", "internal", "intranet", "local", "localdomain", "private",
}

// HasTopLevelDomain reports whether name ends in a known top-level domain. Any other name may be a login name such as
// john.doe, which must not be sent to a DNS resolver.
func HasTopLevelDomain(name string) bool {
	name = strings.ToLower(strings.TrimSuffix(name, "."))
	last := name[strings.LastIndexByte(name, '.')+1:]

	// A suffix that is not in the list is returned as the last label.
	suffix, isDelegated := publicsuffix.PublicSuffix(name)
	return isDelegated || suffix != last || slices.Contains(undelegatedDomains, last)
}
