package resolve

import (
	"context"
	"maps"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"
)

// A resolvedHost simulates a host with systemd-resolved. Each DNS server answers with a TXT record of its own address.
type resolvedHost struct {
	t              *testing.T
	root           string
	resolver       *Resolver
	upstreamIsDown atomic.Bool
}

const upstreamAddr, stubAddr = "192.0.2.53", "127.0.0.53"

func newResolvedHost(t *testing.T, changedFiles map[string]string) *resolvedHost {
	h := &resolvedHost{t: t, root: t.TempDir()}
	files := map[string]string{
		"etc/resolv.conf": "nameserver " + stubAddr,
		upstreamConfPath:  "nameserver " + upstreamAddr,
	}
	maps.Copy(files, changedFiles)
	for path, text := range files {
		h.writeFile(path, text)
	}

	var err error
	h.resolver, err = New(Options{
		ResolvConf:  filepath.Join(h.root, "etc/resolv.conf"),
		SystemdRoot: h.root,
		Dial:        h.dial,
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(h.resolver.Close)
	return h
}

func (h *resolvedHost) writeFile(path, text string) {
	path = filepath.Join(h.root, path)
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		h.t.Fatal(err)
	}
	if err := os.WriteFile(path, []byte(text+"\n"), 0o644); err != nil {
		h.t.Fatal(err)
	}
}

func (h *resolvedHost) dial(_ context.Context, _, address string) (net.Conn, error) {
	host := strings.TrimSuffix(address, ":53")
	client, server := net.Pipe()
	go func() {
		buf := make([]byte, 512)
		n, _ := server.Read(buf)
		var query dns.Msg
		if query.Unpack(buf[:n]) != nil || host == upstreamAddr && h.upstreamIsDown.Load() {
			return
		}

		reply := new(dns.Msg).SetReply(&query)
		record, _ := dns.NewRR(query.Question[0].Name + " TXT " + host)
		reply.Answer = []dns.RR{record}
		packed, _ := reply.Pack()
		_, _ = server.Write(packed)
	}()
	return client, nil
}

// expectServer checks which server answers for the public record of a name, and that the note contains wantNote.
func (h *resolvedHost) expectServer(name, want, wantNote string) {
	h.t.Helper()
	public := h.resolver.Public()
	answer, err := public.Lookup(h.t.Context(), name, dns.TypeTXT)
	if got := strings.Join(answer.Texts(), ""); got != want {
		h.t.Errorf("the answer for %s comes from %q (error: %v), want %s", name, got, err, want)
	}

	note := public.StubNote([]string{name})
	if !strings.Contains(note, wantNote) || wantNote == "" && note != "" {
		h.t.Errorf("StubNote(%s) = %q, want %q", name, note, wantNote)
	}
}

func TestPublicFollowsSettingsOfResolved(t *testing.T) {
	type files = map[string]string
	const (
		conf      = "etc/systemd/resolved.conf"
		vendorDir = "usr/lib/systemd/resolved.conf.d/"
		networkd  = "run/systemd/netif/links/3"
		vpn       = "run/systemd/resolve/netif/3"
		tls       = "[Resolve]\nDNSOverTLS = yes"
	)
	for name, tt := range map[string]struct {
		files            files
		server, wantNote string
	}{
		"stub":              {nil, upstreamAddr, ""},
		"proxy stub":        {files{"etc/resolv.conf": "nameserver 127.0.0.54"}, upstreamAddr, ""},
		"no stub":           {files{"etc/resolv.conf": "nameserver 192.0.2.1", conf: tls}, "192.0.2.1", ""},
		"not only the stub": {files{"etc/resolv.conf": "nameserver 127.0.0.53\nnameserver ::1"}, stubAddr, ""},
		"no upstream":       {files{upstreamConfPath: "# No DNS servers known."}, stubAddr, "unknown"},
		"local upstream":    {files{upstreamConfPath: "nameserver 127.0.0.1"}, "127.0.0.1", ""},

		"strict TLS":          {files{conf: tls}, stubAddr, "TLS"},
		"opportunistic TLS":   {files{conf: "DNSOverTLS=opportunistic\n#DNSOverTLS=yes"}, upstreamAddr, ""},
		"TLS in a drop-in":    {files{conf: "DNSOverTLS=no", vendorDir + "a.conf": tls}, stubAddr, "TLS"},
		"later drop-in":       {files{conf + ".d/a.conf": tls, vendorDir + "b.conf": "DNSOverTLS=0"}, upstreamAddr, ""},
		"overridden drop-in":  {files{conf + ".d/a.conf": "", vendorDir + "a.conf": tls}, upstreamAddr, ""},
		"disabled drop-in":    {files{conf + ".d/a.conf.old": tls}, upstreamAddr, ""},
		"TLS from networkd":   {files{networkd: "DNS=10.0.0.1\nDNS_OVER_TLS=yes"}, stubAddr, "TLS"},
		"TLS from resolvectl": {files{vpn: "SERVERS=10.0.0.1\nDNSOVERTLS=yes"}, stubAddr, "TLS"},

		"search domain":        {files{networkd: "DNS=10.0.0.1\nDOMAINS=lan Example.org"}, stubAddr, "link"},
		"routing domain":       {files{networkd: "DNS=10.0.0.1\nROUTE_DOMAINS=example.org"}, stubAddr, "link"},
		"domain of a VPN":      {files{vpn: "SERVERS=10.0.0.1\nDOMAINS=~example.org"}, stubAddr, "link"},
		"all domains":          {files{vpn: "SERVERS=10.0.0.1\nDOMAINS=~."}, stubAddr, "link"},
		"other domain":         {files{vpn: "SERVERS=10.0.0.1\nDOMAINS=~ample.org"}, upstreamAddr, ""},
		"link without servers": {files{networkd: "DNS=\nDOMAINS=example.org\nDNS_OVER_TLS=yes"}, upstreamAddr, ""},
		"only link":            {files{networkd: "DNS=" + upstreamAddr + "\nDOMAINS=example.org"}, upstreamAddr, ""},
		"unreadable links":     {files{filepath.Dir(vpn): "not a directory"}, stubAddr, "cannot be read"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				newResolvedHost(t, tt.files).expectServer("mail.example.org", tt.server, tt.wantNote)
			})
		})
	}
}

func TestOtherLookupsStayWithStub(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newResolvedHost(t, nil)
		h.expectServer("example.org", upstreamAddr, "")

		answer, err := h.resolver.Lookup(t.Context(), "example.org", dns.TypeTXT)
		if got := strings.Join(answer.Texts(), ""); got != stubAddr {
			t.Errorf("the answer comes from %q (error: %v), want the stub", got, err)
		}
	})
}

func TestConfiguredStubIsNotBypassed(t *testing.T) {
	options := newResolvedHost(t, nil).resolver.opts
	options.Servers, _ = ReadConf(options.ResolvConf)
	r, err := New(options)
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()

	if r.Public() != r {
		t.Error("Public bypasses the configured server")
	}
}

func TestPublicFollowsUpstreamChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newResolvedHost(t, nil)

		// Only the first lookup waits long for a server that does not respond.
		h.upstreamIsDown.Store(true)
		start := time.Now()
		for _, name := range []string{"a.example.org", "b.example.org", "c.example.org"} {
			h.expectServer(name, stubAddr, "do not answer")
		}
		if took, want := time.Since(start), upstreamWait+2*silentUpstreamWait; took > want {
			t.Errorf("the lookups took %v, want at most %v", took, want)
		}

		h.upstreamIsDown.Store(false)
		time.Sleep(time.Minute)
		h.expectServer("example.org", upstreamAddr, "")

		h.writeFile(upstreamConfPath, "nameserver 192.0.2.153")
		time.Sleep(confCheckInterval)
		h.expectServer("d.example.org", "192.0.2.153", "")
	})
}
