package allowlist

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/agent/lib/resolve"
	"github.com/mxshield/mxshield/agent/lib/resolve/resolvetest"
)

// serveResolved returns the stub of systemd-resolved, its upstream server, and a resolver that uses the stub.
func serveResolved(t *testing.T) (stub, upstream *resolvetest.Server, r *resolve.Resolver) {
	stub, stubResolver, _ := resolvetest.Serve(t)
	upstream, upstreamResolver, _ := resolvetest.Serve(t)
	servers := map[string]*resolve.Resolver{"127.0.0.53:53": stubResolver, "127.0.0.2:53": upstreamResolver}

	root := t.TempDir()
	dir := filepath.Join(root, "run/systemd/resolve")
	must(t, os.MkdirAll(dir, 0o755))
	must(t, os.WriteFile(filepath.Join(dir, "resolv.conf"), []byte("nameserver 127.0.0.2\n"), 0o644))
	must(t, os.WriteFile(filepath.Join(dir, "stub-resolv.conf"), []byte("nameserver 127.0.0.53\n"), 0o644))

	r, err := resolve.New(resolve.Options{
		ResolvConf:  filepath.Join(dir, "stub-resolv.conf"),
		SystemdRoot: root,
		Dial: func(_ context.Context, network, address string) (net.Conn, error) {
			return net.Dial(network, resolvetest.Addr(servers[address]).String())
		},
	})
	must(t, err)
	t.Cleanup(r.Close)
	return stub, upstream, r
}

func TestMXHostsOfStubAndUpstreamAreExempt(t *testing.T) {
	stub, upstream, r := serveResolved(t)
	stub.Set("example.org.", "MX", "10 internal.example.org.")
	stub.Set("internal.example.org.", "A", "192.0.2.9")
	upstream.Set("example.org.", "MX", "10 mail.example.org.")
	upstream.Set("mail.example.org.", "A", "192.0.2.1")

	addrs, answers, complete := LookUpMXs(t.Context(), r, []string{"example.org"}, nil)
	if got, want := fmt.Sprint(addrs["example.org"]), "[192.0.2.1 192.0.2.9]"; got != want || !complete {
		t.Errorf("LookUpMXs = %s, complete: %t; want %s, complete", got, complete, want)
	}
	if direct, reasons := answers.Direct(thisHost, nil); len(direct) != 1 {
		t.Errorf("the domain is not direct according to its public records: %q", reasons)
	}
}

func TestEntriesBypassStubOnlyForLocalDomains(t *testing.T) {
	stub, upstream, r := serveResolved(t)
	entries := EntryResolver{Resolver: r, Domains: func() []string { return []string{"example.org"} }}

	for name, want := range map[string][]string{"example.org.": {"v=spf1"}, "example.net.": nil} {
		stub.Set(name, "A", "127.0.1.1")
		upstream.Set(name, "TXT", "v=spf1")

		answer, err := entries.Lookup(t.Context(), name, dns.TypeTXT)
		must(t, err)
		if got := answer.Texts(); !slices.Equal(got, want) {
			t.Errorf("the TXT records of %s are %q, want %q", name, got, want)
		}
	}
}
