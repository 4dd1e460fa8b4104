package daemon

import (
	"context"
	"log/slog"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/gossip"
	"github.com/mxshield/mxshield/gossip/replica"
)

const noResolver = "dns: {resolvers: [127.0.0.1]}"

func (a *crewAgent) warns(text string) bool {
	s, err := a.tryStatus()
	return err == nil && slices.ContainsFunc(s.Warnings, func(w string) bool { return strings.Contains(w, text) })
}

func TestUnblockNamesUnconfirmedPeers(t *testing.T) {
	c := newCrew(t)
	a, b, stopped := c.add(""), c.add(""), c.add("")
	c.meet()
	stopped.end()
	a.block("198.18.0.1")
	b.decides("198.18.0.1", block.RuleManualBlock)
	a.await("mx2 confirms", func() bool { // a busy machine may need more than one attempt
		got := a.unblock("198.18.0.1").Cluster
		if got == nil || !slices.Contains(got.Unconfirmed, "mx3") {
			t.Fatalf("confirmation %+v", got)
		}
		return got.Confirmed == 1
	})
	if w := b.why("198.18.0.1"); w.Decision.Drop {
		t.Errorf("mx2 has confirmed the unblock, and says: %s", w.Words)
	}
}

func TestWhyUsesLogsOfPeers(t *testing.T) {
	c := newCrew(t)
	a, b := c.add(noResolver), c.add(noResolver)
	c.meet()
	a.guesses("198.18.0.1", 20) // from s@example.net
	c.all("198.18.0.1", block.RuleBlock)
	ask := func(at *crewAgent) (answer control.Answer) {
		at.post("/v1/ask", control.AskRequest{Text: "s@example.net"}, &answer)
		return answer
	}
	if here, there := ask(a), ask(b); here.Result != control.ResultBlocked || there.Words != here.Words || !slices.Equal(there.Logs.Peers, []string{"mx1"}) {
		t.Errorf("mx1 says %q\nmx2 says %q", here.Words, there.Words)
	}
	a.end()
	if got := ask(b); !slices.Equal(got.Logs.NotSearched, []string{"mx1"}) || !strings.Contains(strings.Join(got.Notes, ""), "mx1 were not searched") {
		t.Errorf("with mx1 stopped: %+v", got)
	}
}

func TestUnusableKeyDoesNotStopProtection(t *testing.T) {
	for hint, spoil := range map[string]func(path string) error{
		"chmod 600":                     func(path string) error { return os.Chmod(path, 0o644) },
		"copy the key file from a host": os.Remove,
		"no cluster key":                func(path string) error { return os.WriteFile(path, []byte("changeme\n"), 0o600) },
	} {
		a := newCrew(t).add("")
		a.end()
		cfg := a.config()
		if err := spoil(cfg.Cluster.KeyFile); err != nil {
			t.Fatal(err)
		}
		ctx, stop := context.WithCancel(context.Background())
		a.stop = stop
		go func() { a.done <- serve(ctx, cfg, nil, slog.New(slog.NewTextHandler(&a.log, nil))) }()
		a.await("warns: "+hint, func() bool { return a.warns(hint) })
		a.guesses("198.18.0.1", 20)
		a.decides("198.18.0.1", block.RuleBlock)
	}
}

func TestBrokenClusterSectionIsIgnored(t *testing.T) {
	for _, section := range []string{
		"cluster: {peers: [mx2]}\n",
		"cluster:\r\n  peer: mx2\r\n\r\n# a comment\r\n  key_file: /etc/key\r\n",
		"cluster:\n  peers: [mx2,\n  key_file: /etc/key\n",
		"cluster:\n  peers:\n  - 192.0.2\n  key_file: /etc/key\n",
	} {
		file, write := inUnit(t)
		write("logs: [{file: /var/log/mail.log}]\n" + section + "block: {for: 5h}\n")
		f := file()
		cfg, err := f.start()
		if err != nil || cfg.Frozen || cfg.Cluster != nil || len(cfg.Logs) != 1 || cfg.Block.For.Hours() != 5 || !strings.Contains(f.problem, "protects this host alone") {
			t.Errorf("%q: %v, problem %q", section, err, f.problem)
		}
	}
}

func TestPeersOfBrokenClusterSectionAreAllowed(t *testing.T) {
	file, write := inUnit(t)
	write("cluster:\n  bind: 0.0.0.0\n  peer: [192.0.2.7:7000, mx3, \"[2001:db8::7]:7946\", 2001:db8::8] # not 192.0.2.9\n")
	cfg, err := file().start()
	if err != nil {
		t.Fatal(err)
	}
	var got []string
	for _, a := range cfg.Allow {
		got = append(got, a.Prefix.String())
	}
	if want := []string{"192.0.2.7/32", "2001:db8::7/128", "2001:db8::8/128"}; !slices.Equal(got, want) {
		t.Errorf("allowed %q, want %q", got, want)
	}
}

// Probation on one node must not use up the self-service unblocks of the others.
func TestProbationIsNotSelfService(t *testing.T) {
	c := newCrew(t)
	a := c.add(pageConfig)
	peer := c.other("mx9", gossip.Wire{Min: replica.WireMin, Max: replica.WireVersion})
	a.await("meets the peer", func() bool { return a.status().Cluster.Alive == 1 })
	a.delivers("198.18.0.1", 1)
	a.guesses("198.18.0.1", 60)
	a.decides("198.18.0.1", block.RuleBlock)
	link := a.why("198.18.0.1").Page
	for i, c := range []struct {
		hits uint32
		want control.Stays
	}{{1, ""}, {0, control.StaysMonth}} {
		neighbour := []string{"198.18.0.2", "198.18.0.3"}[i]
		clear := block.Entry{Prefix: netip.MustParsePrefix(neighbour + "/32"), Kind: block.Clear, Cause: block.Dictionary, Hits: c.hits}
		if _, err := peer.table.Apply(clear, time.Now()); err != nil {
			t.Fatal(err)
		}
		a.await("has the clear", func() bool { return len(a.why(neighbour).History) > 0 })
		if o, err := a.ownBlock("", link[strings.LastIndexByte(link, '/')+1:]); err != nil || o.Stays != c.want {
			t.Errorf("after a clear with %d hits: %+v, %v", c.hits, o, err)
		}
	}
}
