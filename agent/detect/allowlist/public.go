package allowlist

import (
	"context"
	"slices"

	"github.com/mxshield/mxshield/agent/lib/resolve"
)

// publicResolver returns the resolver for the site's public records, or nil if that is r itself.
func publicResolver(r Resolver) *resolve.Resolver {
	if system, ok := r.(*resolve.Resolver); ok {
		if public := system.Public(); public != system {
			return public
		}
	}
	return nil
}

// An EntryResolver resolves DNS-based allowlist entries. If it finds no record for a name in a local domain, it looks
// for a public one, because systemd-resolved hides the SPF and MX records of the names in /etc/hosts.
type EntryResolver struct {
	Resolver *resolve.Resolver
	Domains  func() []string // returns the local domains
}

// Lookup implements Resolver.
func (e EntryResolver) Lookup(ctx context.Context, name string, qtype uint16) (resolve.Answer, error) {
	answer, err := e.Resolver.Lookup(ctx, name, qtype)
	containsName := func(domain string) bool { return resolve.InDomain(resolve.NormalizeName(name), domain) }
	if answer.NoData && slices.ContainsFunc(e.Domains(), containsName) {
		return e.Resolver.Public().Lookup(ctx, name, qtype)
	}
	return answer, err
}
