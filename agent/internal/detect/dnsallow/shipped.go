package dnsallow

import (
	"context"
	"net/netip"
	"strings"
	"sync"

	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
)

// shipped has the networks that the largest providers had published when this was written. They hold until the DNS has answered
// for the first time: a host must not block half of the world's mail because its DNS fails at the start, and `replay` may not be
// allowed to ask.
var shipped = map[string]string{
	"spf:_spf.google.com": `74.125.0.0/16 209.85.128.0/17
		2001:4860:4864::/56 2404:6800:4864::/56 2607:f8b0:4864::/56 2800:3f0:4864::/56 2a00:1450:4864::/56 2c0f:fb50:4864::/56`,
	"spf:spf.protection.outlook.com": `40.92.0.0/15 40.107.0.0/16 52.100.0.0/15 52.102.0.0/16 52.103.0.0/17 104.47.0.0/17
		2a01:111:f400::/48 2a01:111:f403::/49 2a01:111:f403:8000::/51 2a01:111:f403:c000::/51 2a01:111:f403:f000::/52`,
}

// shippedOf returns the shipped networks of a rule, sorted.
func shippedOf(rule string) []netip.Prefix {
	var list []netip.Prefix
	for _, s := range strings.Fields(shipped[rule]) {
		list = append(list, netip.MustParsePrefix(s)) // a test reads them all
	}
	return believable(list)
}

// Ask asks once for the networks of all spf: and host: rules, as Run does. It says whether the DNS answered for each of them.
func (s *Set) Ask(ctx context.Context) (whole bool) {
	s.mu.Lock()
	asked := s.asked
	s.mu.Unlock()
	got := make([]bool, len(asked))
	var all sync.WaitGroup
	for i, e := range asked {
		all.Go(func() {
			found, err := Look(ctx, s.o.Resolver, e.Sender)
			if got[i] = !resolve.Temporary(err); got[i] {
				s.take(e, found, err)
			}
		})
	}
	all.Wait()
	for _, ok := range got {
		if !ok {
			return false
		}
	}
	return true
}
